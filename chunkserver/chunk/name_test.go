package chunk

import "testing"

func TestSplitSnapshot(t *testing.T) {
	t.Parallel()
	for text, want := range map[string][2]string{
		"/v": {"/v", ""}, "/v@s": {"/v", "s"}, "/v@": {"/v@", ""}, "v@s": {"v", "s"},
		"/d@x/v": {"/d@x/v", ""}, "/d@x/v@s": {"/d@x/v", "s"}, "": {"", ""},
	} {
		if path, snapshot := SplitSnapshot(text); path != want[0] || snapshot != want[1] {
			t.Errorf("%s: %s, %s", text, path, snapshot)
		}
	}
}
