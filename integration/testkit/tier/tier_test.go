package tier

import "testing"

// A spy records a skip, and lets the test continue.
type spy struct {
	testing.TB
	skipped bool
}

func (s *spy) Skip(...any) { s.skipped = true }

func TestEachTierIncludesTheLowerOnes(t *testing.T) {
	runs := func(declare func(testing.TB)) bool {
		test := &spy{TB: t}
		declare(test)
		return !test.skipped
	}

	for name, want := range map[string]struct{ full, long bool }{
		"quick": {},
		"full":  {full: true},
		"long":  {full: true, long: true},
	} {
		t.Setenv(Variable, name)
		if runs(Full) != want.full || runs(Long) != want.long {
			t.Errorf("tier %s: full tests run: %v, long tests run: %v; want %+v", name, runs(Full), runs(Long), want)
		}
		if wantShort := !want.full || testing.Short(); Short() != wantShort {
			t.Errorf("tier %s: Short is %v, want %v", name, Short(), wantShort)
		}
	}
}

func TestRunSelectsATierOnlyWithoutTheVariable(t *testing.T) {
	for _, c := range []struct {
		name, runPattern string
		want             level
	}{
		{"", "", quick},
		{"", "TestMove", long},
		{"quick", "TestMove", quick},
		{"full", "TestMove", full},
	} {
		if got, err := parse(c.name, c.runPattern); got != c.want || err != nil {
			t.Errorf("%+v: got tier %d and the error %v", c, got, err)
		}
	}
}

func TestUnknownTierIsRejected(t *testing.T) {
	if _, err := parse("all", ""); err == nil {
		t.Error(`the tier "all" was accepted`)
	}
}
