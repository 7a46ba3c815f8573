package nodes

import (
	"reflect"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

func TestCancelClearsStoppedRestart(t *testing.T) {
	v := &View{restart: fsm.Restart{Step: 3, Pending: []string{"m2"}, Failure: "node m2 has not returned"}}
	steps, err := v.startRestart(inventory.Job{Cancel: true})
	if want := commit(fsm.Restart{Step: 4}); err != nil || !reflect.DeepEqual(steps, want) {
		t.Errorf("got %+v, %v; want %+v", steps, err, want)
	}
}
