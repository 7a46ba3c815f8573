package bytesize

import "testing"

func TestFormats(t *testing.T) {
	for bytes, want := range map[uint64][2]string{
		0:             {"0 B", "0 B"},
		1023:          {"1023 B", "1023 B"},
		1025:          {"1025 B", "1.0 KiB"},
		1<<20 - 1:     {"1048575 B", "1.0 MiB"},
		528 << 10:     {"528 KiB", "528.0 KiB"},
		3 << 29:       {"1.5 GiB", "1.5 GiB"},
		7 << 28:       {"1.75 GiB", "1.8 GiB"},
		1<<30 + 4<<10: {"1048580 KiB", "1.0 GiB"},
		2111 << 30:    {"2111 GiB", "2.1 TiB"},
		20 << 40:      {"20 TiB", "20.0 TiB"},
		1<<64 - 1<<50: {"16383 PiB", "16383.0 PiB"},
	} {
		if got := [2]string{Text(bytes), About(bytes)}; got != want {
			t.Errorf("%d is formatted as %q, want %q", bytes, got, want)
		}
	}
}
