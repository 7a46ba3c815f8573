package main

import "testing"

func TestSpellingsOfStorageAddresses(t *testing.T) {
	t.Parallel()
	const both = "10.0.0.1, fd00::1"
	for _, flag := range [][]string{
		{"10.0.0.1", " fd00::1"}, {"10.0.0.1 [fd00::1]"}, {"10.0.0.1/24", "[fd00::1]/64"}, {"[10.0.0.1", " [fd00::1]]"},
	} {
		if got, err := (storageNetwork{flag}).addresses(); err != nil || joinAddresses(got) != both {
			t.Errorf("%q: got %v, %v", flag, got, err)
		}
	}
	for _, text := range []string{"none", "None", " NONE"} {
		if got, err := (storageNetwork{[]string{text}}).addresses(); got == nil || len(got) > 0 {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}
	for _, text := range []string{" ", "[]", "10.0.0.1/33", "10.0.0.1:80", "[fd00::1]:80", "none 10.0.0.1"} {
		if got, err := (storageNetwork{[]string{text}}).addresses(); err == nil {
			t.Errorf("%q is accepted as %v", text, got)
		}
	}
}
