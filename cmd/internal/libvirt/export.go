package libvirt

import (
	"fmt"
	"strings"

	"github.com/google/uuid"
)

// KeyPrefix starts the export name that a virtual machine's reservations share.
const KeyPrefix = "vm:"

// Key is the export name vm:KEY.
type Key struct{ UUID string }

func (k *Key) UnmarshalText(text []byte) error {
	rest, ok := strings.CutPrefix(string(text), KeyPrefix)
	id, err := uuid.Parse(rest)
	if err != nil || !ok || id == uuid.Nil {
		return fmt.Errorf("invalid key %q: want vm:KEY, as printed by localsnap reservation create --vm", text)
	}
	k.UUID = id.String()
	return nil
}

// Export is the name of a disk's export: disk:UUID.
type Export struct{ UUID string }

func (e *Export) UnmarshalText(text []byte) error {
	id, ok := strings.CutPrefix(string(text), "disk:")
	if _, err := uuid.Parse(id); err != nil || !ok {
		return fmt.Errorf("invalid export %q: want disk:UUID, as shown by localsnap reservation list", text)
	}
	e.UUID = id
	return nil
}

func (e Export) String() string { return "disk:" + e.UUID }
