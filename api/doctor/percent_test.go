package doctor

import "testing"

func TestOf(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		part, all int
		want      string
	}{{0, 0, "0%"}, {0, 64, "0%"}, {1, 32768, "1%"}, {32, 64, "50%"}, {64, 64, "100%"}, {65, 64, "100%"}} {
		if got := Percent(c.part, c.all); got != c.want {
			t.Errorf("Percent(%d, %d) = %s, want %s", c.part, c.all, got, c.want)
		}
	}
}
