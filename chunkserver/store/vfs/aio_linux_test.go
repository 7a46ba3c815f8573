package vfs

import "testing"

// Two writers that shared a context could take each other's completions, and acknowledge a write that is not durable.
func TestContextHasOneUser(t *testing.T) {
	var pool contextPool[int]
	create := func() (*int, error) { return new(int), nil }
	idle := new(int)
	pool.put(idle)

	first, _ := pool.take(create)
	second, _ := pool.take(create)
	if first != idle || second == idle {
		t.Errorf("with context %p idle, the pool hands out %p and %p", idle, first, second)
	}
}

// A context that is not returned would keep its descriptor and its share of the kernel's AIO limit.
func TestSyncsReuseTheirContext(t *testing.T) { // not parallel: all tests share the pool
	file, err := Dir(t.TempDir()).Create("file")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	file.PassCache()
	fd, _ := file.Descriptor()

	var used [2]*asyncWrites
	for i := range used {
		_, err := inPoller(fd, func(w *asyncWrites) error {
			used[i] = w
			return w.beginSync(fd)
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if used[0] == nil {
		t.Skip("AIO or O_DIRECT is unavailable")
	}
	if used[0] != used[1] {
		t.Error("the second sync has got another context")
	}
}
