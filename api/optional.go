package api

import (
	"reflect"
	"slices"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/admission"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/api/internal/recorder"
)

// optionalInterfaces lists the interfaces that this package finds in a [Metadata] by type assertion. Metadata
// itself cannot gain their methods, because other programs implement it. The internal packages have their own lists.
var optionalInterfaces = []reflect.Type{
	reflect.TypeFor[Credentials](),
	reflect.TypeFor[historian](),
	reflect.TypeFor[nodeKeeper](),
	reflect.TypeFor[peerLister](),
	reflect.TypeFor[quorumObserver](),
	reflect.TypeFor[readiness](),
	reflect.TypeFor[streamHost](),
}

// MissingInterfaces returns the names of the optional interfaces that m does not implement. A [Server] works
// without them, but omits their features. Later versions may have more such interfaces.
func MissingInterfaces(m Metadata) (names []string) {
	all := slices.Concat(optionalInterfaces, access.OptionalInterfaces, actions.OptionalInterfaces, admission.OptionalInterfaces,
		measure.OptionalInterfaces, recorder.OptionalInterfaces)
	for _, optional := range all {
		if !reflect.TypeOf(m).Implements(optional) {
			names = append(names, optional.Name())
		}
	}

	slices.Sort(names)
	return slices.Compact(names) // each package declares only the methods of nodeKeeper that it calls
}
