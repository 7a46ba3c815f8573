package bytesize

import "fmt"

// Bytes is an exact size. Its text form is like 512M or 1.5G.
type Bytes uint64

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *Bytes) UnmarshalText(text []byte) error {
	bytes, ok := parse(string(text))
	if !ok {
		return fmt.Errorf("invalid size %q; sizes are written like 512M or 2G, in powers of 1024", text)
	}
	*b = Bytes(bytes)
	return nil
}

func (b Bytes) String() string { return Text(uint64(b)) }
