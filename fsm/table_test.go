package fsm

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"go.etcd.io/bbolt"
)

// An in-memory table behaves like a bbolt bucket.
func TestMemory(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(testSeed(t), 0))
	open(t).committed().Update(func(tx *bbolt.Tx) error {
		file, memory := (&State{tx: tx}).bucket(bucketTerms), table{memory: new(memory)}
		at, in := file.cursor(), memory.cursor()
		for range 10000 {
			key := []byte(fmt.Sprint([]string{"", "prefix-", "long prefix-"}[rng.IntN(3)], rng.IntN(40)))
			same := func(what string, do func(table, *cursor) string) {
				if want, got := do(file, at), do(memory, in); got != want {
					t.Fatalf("%s %s: %s instead of %s", what, key, got, want)
				}
			}
			switch rng.IntN(5) {
			case 0, 1:
				value := []byte(fmt.Sprint(rng.Int()))
				same("put", func(t table, _ *cursor) string { return fmt.Sprint(t.Put(key, value)) })
			case 2:
				same("delete", func(t table, _ *cursor) string { return fmt.Sprint(t.Delete(key)) })
			case 3:
				same("get", func(t table, _ *cursor) string { return fmt.Sprintf("%q", t.Get(key)) })
			case 4:
				same("seek", func(_ table, c *cursor) string {
					k, v := c.Seek(key)
					text := fmt.Sprintf("%q: %q", k, v)
					for _, step := range []func() ([]byte, []byte){c.Next, c.Next, c.prev, c.First, c.Next, c.prev} {
						if k != nil {
							k, v = step()
							text += fmt.Sprintf(", %q: %q", k, v)
						}
					}
					return text
				})
			}
		}
		return nil
	})
}

func (c *cursor) prev() (key, value []byte) {
	if c.memory == nil {
		return c.bolt.prev()
	}
	return c.at(c.i - 1)
}
