package claims

import (
	"fmt"
	"strings"

	"github.com/localsnap/localsnap/internal/quote"
)

// noteBinding says how each claim must be written to get its volume back.
//
// Kubernetes compares the access modes, size, volume mode and VolumeAttributesClass of a claim with those of a
// PersistentVolume before it looks at the reservation in claimRef. If one does not fit, it provisions an empty volume
// and reports no error. It does not compare the StorageClass or a selector. See FindMatchingVolume in
// k8s.io/component-helpers.
//
// The records describe each claim as it last was, and its manifest can differ: kubectl patch changes only the live
// object, and a backup can be older than the manifest. No PersistentVolume fits both versions, so the operator must check.
func (l *List) noteBinding() {
	l.note("each claim gets a new, empty volume, unless it fits its line below or its spec has that line's volumeName:")
	for _, v := range l.Items {
		l.note("  %s: %s (volumeName: %s)", v.Spec.ClaimRef, v.conditions(), quote.Word(v.Metadata.Name))
	}
	l.note("if a claim requests more storage than that, lower its request, and raise it again once the claim is bound")
	for _, v := range l.Items {
		if class := v.Spec.AttributesClass; class != "" {
			l.note("claim %s had a VolumeAttributesClass, which kubectl patch does not add to its manifest: its spec needs volumeAttributesClassName: %s",
				v.Spec.ClaimRef, quote.Word(class))
		}
	}
}

// conditions describes the claims that fit the PersistentVolume, with the names of a claim's fields.
func (v persistentVolume) conditions() string {
	class := "no volumeAttributesClassName"
	if v.Spec.AttributesClass != "" {
		class = "volumeAttributesClassName " + quote.Word(v.Spec.AttributesClass)
	}
	return fmt.Sprintf("storage at most %s, accessModes %s, volumeMode %s, %s",
		v.Spec.Capacity["storage"], strings.Join(v.Spec.AccessModes, " or "), v.Spec.VolumeMode, class)
}
