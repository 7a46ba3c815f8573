package fsm

import "testing"

// Interrupted formatting restarts and overwrites the volume, so another writer must clear the mark.
func TestFormattingEndsWithAnotherWriter(t *testing.T) {
	t.Parallel()
	disk := Reserve{User: "ann", Path: "/v", Machine: "m", Device: "2", UUID: id(2)}
	formatting, waiting := disk, disk
	formatting.Mark = Formatting
	waiting.After = id(1)
	claim := Claim{Reservation: id(2), Gateway: "g"}
	broken := Unreserve{User: "ann", UUID: id(1)}
	for name, c := range map[string]struct {
		next []Command
		want Mark
	}{
		"no other client":              {[]Command{broken}, Formatting},
		"one that goes on":             {[]Command{broken, formatting, claim}, Formatting},
		"one that marks it itself":     {[]Command{broken, disk, MarkVolume{User: "ann", Reservation: id(2), Mark: Formatting}, claim}, Formatting},
		"a reader":                     {[]Command{broken, Attach{Path: "/v", ReadOnly: true}}, Formatting},
		"a disk":                       {[]Command{broken, disk, claim}, ""},
		"a disk that waited for that":  {[]Command{waiting, broken, claim}, ""},
		"a gateway for no disk's sake": {[]Command{broken, Attach{Path: "/v"}}, ""},
	} {
		f := open(t)
		do(t, f, Upgrade{Format: 4}, CreateVolume{User: "ann", Path: "/v", Size: gib},
			Reserve{User: "ann", Path: "/v", Machine: "m", Device: "1", UUID: id(1)},
			MarkVolume{User: "ann", Reservation: id(1), Mark: Formatting})
		do(t, f, c.next...)
		if v := ask(t, f, func(s *State) (Volume, error) { return s.Volume(Root, "/v") }); v.Mark != c.want {
			t.Errorf("next is %s: the volume is marked %q, want %q", name, v.Mark, c.want)
		}
	}
}
