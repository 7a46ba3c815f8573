package fsm

import (
	"fmt"
	"testing"
)

// checkSizeCount verifies that the sum of all changes equals a new count of the records.
func checkSizeCount(t testing.TB, f *FSM) {
	t.Helper()
	must(f.publish())
	summed := f.Size()
	if err := f.size.countAll(f.db); err != nil {
		t.Fatal(err)
	}
	if counted := f.Size(); summed.Records != counted.Records || summed.Receipts != counted.Receipts {
		t.Errorf("the commits have summed up %+v, but the state has %+v", summed, counted)
	}
}

func TestSizeFollowsRecordsAndOmitsReceipts(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateDir{User: "ann", Path: "/first"})
	size := func() StateSize {
		checkSizeCount(t, f)
		return f.Size()
	}

	empty := size()
	for i := range 40 {
		do(t, f, CreateDir{User: "ann", Path: fmt.Sprint("/d", i)})
	}
	full := size()
	for i := 0; i < 40; i += 4 {
		do(t, f, Delete{User: "ann", Path: fmt.Sprint("/d", i)})
	}
	thinned := size()
	if freed, added := full.Records-thinned.Records, full.Records-empty.Records; freed < added/5 || freed > added/3 {
		t.Errorf("deleting a quarter of %d bytes has freed %d", added, freed)
	}

	for i := range 40 {
		do(t, f, born(t, f, "ann", fmt.Sprint(i), CreateDir{User: "ann", Path: "/first"}))
	}
	if repeated := size(); repeated.Records > thinned.Records+200 || repeated.Receipts < 40*recordHeaderLen {
		t.Errorf("40 receipts have changed the size from %+v to %+v", thinned, repeated)
	}
}
