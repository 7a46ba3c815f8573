package placetest

import (
	"bytes"
	"context"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// Memory is an in-memory backend with fault injection. The zero value is empty and ready to use.
type Memory struct {
	// On, if not nil, is called before each operation, and fails it by returning an error. To simulate
	// a lost reply, it can first call done, which applies the operation.
	On func(operation, name string, done func()) error

	mu      sync.Mutex
	objects map[string]object // guarded by mu
}

type object struct {
	data []byte
	time time.Time
}

func (m *Memory) String() string { return "memory" }

// do applies an operation, unless On fails it.
func (m *Memory) do(ctx context.Context, operation, name string, change func()) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	done := sync.OnceFunc(func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.objects == nil {
			m.objects = make(map[string]object)
		}
		change()
	})
	if m.On != nil {
		if err := m.On(operation, name, done); err != nil {
			return err
		}
	}
	done()
	return nil
}

func (m *Memory) Put(ctx context.Context, name string, data []byte) error {
	return m.do(ctx, "put", name, func() { m.objects[name] = object{bytes.Clone(data), time.Now()} })
}

func (m *Memory) Get(ctx context.Context, name string) (data []byte, err error) {
	found := false
	err = m.do(ctx, "get", name, func() { o, ok := m.objects[name]; data, found = bytes.Clone(o.data), ok })
	if err == nil && !found {
		err = place.ErrNotExist
	}
	return data, err
}

func (m *Memory) Stat(ctx context.Context, name string) (found place.Object, err error) {
	err = m.do(ctx, "stat", name, func() {
		if o, ok := m.objects[name]; ok {
			found = place.Object{Name: name, Size: int64(len(o.data)), Time: o.time}
		}
	})
	if err == nil && found.Name == "" {
		err = place.ErrNotExist
	}
	return found, err
}

func (m *Memory) List(ctx context.Context, folder string) (found []place.Object, err error) {
	err = m.do(ctx, "list", folder, func() {
		for name, o := range m.objects {
			if strings.HasPrefix(name, folder+"/") {
				found = append(found, place.Object{Name: name, Size: int64(len(o.data)), Time: o.time})
			}
		}
	})
	return found, err
}

func (m *Memory) Delete(ctx context.Context, name string) error {
	return m.do(ctx, "delete", name, func() { delete(m.objects, name) })
}

// Objects returns a copy of all objects, by name.
func (m *Memory) Objects() map[string][]byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := make(map[string][]byte)
	for name, o := range maps.All(m.objects) {
		all[name] = bytes.Clone(o.data)
	}
	return all
}
