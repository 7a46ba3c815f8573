package bytesize

import "fmt"

// Bytes is an exact size. Its text form is like 512M or 1.5G.
type Bytes uint64

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *Bytes) UnmarshalText(text []byte) error {
	bytes, ok := parse(string(text))
	if !ok {
		return fmt.Errorf("invalid size %q; sizes are written like 10G, 512MiB or 1.5T, in powers of 1024", text)
	}
	*b = Bytes(bytes)
	return nil
}

func (b Bytes) String() string { return Text(uint64(b)) }

// Volume returns the size of the smallest volume that holds b. That is whole GiB or, if exact is set, a
// multiple of 4 KiB and at least 64 KiB.
func (b Bytes) Volume(exact bool) Bytes {
	unit, least := Bytes(1<<30), Bytes(1<<30)
	if exact {
		unit, least = 4<<10, 64<<10
	}
	return max((b+unit-1)/unit*unit, least)
}
