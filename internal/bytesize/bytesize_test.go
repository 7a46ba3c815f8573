package bytesize

import "testing"

func TestSizes(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]GiB{
		"1G": 1, "10g": 10, "512GiB": 512, "1Ti": 1024, "1GB": 1, "3gib": 3, " 1 G ": 1, "1.5T": 1536, "2048M": 2, "0.5T": 512, "1P": 1 << 20,
		"2.2G": 3, "512M": 1, "10K": 1, "10B": 1, "4096": 1, "1073741824": 1, "1073741825": 2, ".5T": 512, "1.0000000000000000001G": 2,
		"": 0, "G": 0, "B": 0, "iB": 0, "10": 0, "1000.5": 0, "1,5G": 0, "1.2.3G": 0, "0G": 0, "-1G": 0, "1e400G": 0,
		"NaNG": 0, "InfG": 0, "99999999999999P": 0, "1 G G": 0, "10G/s": 0,
	} {
		var g GiB
		if err := g.UnmarshalText([]byte(text)); (err == nil) != (want != 0) || g != want {
			t.Errorf("%q: %d, %v; want %d", text, uint64(g), err, uint64(want))
		}
	}
	for text, want := range map[string]Bandwidth{
		"50M": 50 << 20, "1.5 GiB": 1536 << 20, "0.5M": 512 << 10, "500K": 500 << 10, "100MB/s": 100 << 20, "16 MiB/s": 16 << 20, "100mb/s": 100 << 20,
		"100Mb": 100 << 20, "65536": 65536, "9": 0, "0": 0, "100Mb/s": 0, "100Mbit/s": 0, "100Mbps": 0, "1G/min": 0,
	} {
		var b Bandwidth
		if err := b.UnmarshalText([]byte(text)); (err == nil) != (want != 0) || b != want {
			t.Errorf("%q: %v, %v; want %v", text, b, err, want)
		}
	}
	for text, want := range map[string]string{
		"2.2G": "2.2G is rounded up to 3 GiB", "5000": "5000 bytes is rounded up to 1 GiB", "2048M": "", "1073741824": "", "x": "",
	} {
		if got := Rounding(text); got != want {
			t.Errorf("%q: note %q, want %q", text, got, want)
		}
	}
	for bytes, want := range map[uint64]string{0: "0 B", 512: "512 B", 4096: "4 KiB", 10 << 30: "10 GiB", 1536 << 30: "1.5 TiB", 20480 << 30: "20 TiB"} {
		if got := Text(bytes); got != want {
			t.Errorf("%d bytes are %q, want %q", bytes, got, want)
		}
	}
	if got := About(73<<30 + 1<<28); got != "73.2 GiB" {
		t.Errorf("about 73.25 GiB are %q", got)
	}
}
