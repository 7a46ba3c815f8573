package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
)

func cloneIs(status FileStatus, progress int) answer {
	return answer{200, fmt.Sprintf(`{"Code":"0","Message":"Exec success.","FileInfos":[{"File":"/v","ID":"7-1","Status":%d,"Progress":%d}]}`, status, progress)}
}

func TestWaitForFlatten(t *testing.T) {
	t.Parallel()
	p := newPeer(t, cloneIs(Flattening, 10), cloneIs(Flattening, 60), cloneIs(FileDone, 100))
	var seen []int
	record := func(percent int) { seen = append(seen, percent) }
	must(t, newClient(t, p.URL).WaitForFlatten(t.Context(), WaitForFlattenRequest{File: "/v", Progress: record}))

	if !slices.Equal(seen, []int{10, 60, 100}) {
		t.Errorf("the progress was %v", seen)
	}
	if got := p.sent("ID"); !slices.Equal(got, []string{"ListFile:", "ListFile:7-1", "ListFile:7-1"}) {
		t.Errorf("the polls %v do not follow the clone's ID", got)
	}
}

func TestWaitForFlattenEnds(t *testing.T) {
	t.Parallel()
	wait := func(ctx context.Context, progress func(int), next answer) error {
		p := newPeer(t, cloneIs(Flattening, 10), next)
		return newClient(t, p.URL).WaitForFlatten(ctx, WaitForFlattenRequest{File: "/v", Progress: progress})
	}

	if err := wait(t.Context(), nil, cloneIs(Unflattened, 0)); !errors.Is(err, ErrNotFlattening) {
		t.Errorf("a canceled flatten: %v", err)
	}
	if err := wait(t.Context(), nil, refused); !Refused(err, NotExist) {
		t.Errorf("a deleted clone: %v", err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if err := wait(ctx, func(int) { cancel() }, cloneIs(Flattening, 10)); !errors.Is(err, context.Canceled) {
		t.Errorf("an ended context: %v", err)
	}
}
