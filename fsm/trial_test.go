package fsm

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// A Trial gives the same results and state as an FSM, and Undo resets it.
func TestTrial(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	trial, seed := NewTrial(), testSeed(t)
	all := cmp.Exporter(func(reflect.Type) bool { return true })
	for i := range uint64(4) {
		f, log := open(t), randomLog(t, rand.New(rand.NewPCG(seed, i)), 400)
		for _, e := range slices.Insert(log, len(log)/2, LogEntry{Data: Encode(Upgrade{Format: Format}, Format)}) {
			c, err := decode(e.Data)
			if err != nil {
				t.Fatal(err)
			}
			entry, err := f.Admit(c)
			if err != nil {
				continue
			}
			want := f.Apply([]LogEntry{{Index: f.Applied() + 1, Data: entry}})[0]
			got, err := trial.Apply(c)
			if diff := cmp.Diff(want, Result{got, err}, all, cmpopts.EquateEmpty()); diff != "" {
				t.Fatalf("%#v is answered differently: %s", c, diff)
			}
		}
		if diff := cmp.Diff(dump(f), contents(trial.State())); diff != "" {
			t.Fatalf("the state is another one: %s", diff)
		}
		trial.Undo()
	}
}
