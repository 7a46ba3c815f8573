package fsm

import (
	"errors"
	"fmt"
	"reflect"
	"runtime/debug"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// An EntryError means that the command of a log entry has panicked, and has had no effect. The cause is either a corrupt
// state or a bug. Only a state that is rebuilt from verified files can tell which: a bug makes the entry fail there too.
// Until then the state is suspect, so the error matches chunk.ErrDamaged.
type EntryError struct {
	Index   uint64
	Command string // the name of its type
	Cause   string
	Stack   string // of the panic, for a bug report
}

func (e *EntryError) Error() string {
	return fmt.Sprintf("log entry %d (%s) has failed: %s", e.Index, e.Command, e.Cause)
}

func (e *EntryError) Is(target error) bool { return target == chunk.ErrDamaged }

// A damage is a chunk.ErrDamaged that this package has found.
type damage string

func (d damage) Error() string { return chunk.ErrDamaged.Error() + ": " + string(d) }
func (d damage) Unwrap() error { return chunk.ErrDamaged }

// damagef returns a chunk.ErrDamaged. It wraps no cause, because callers would take a wrapped *Error for a refusal.
func damagef(format string, args ...any) error { return damage(fmt.Sprintf(format, args...)) }

// applyOrFail executes the command of the entry s.index, and turns a panic into an *EntryError.
func (f *FSM) applyOrFail(c Command, s *State) (result Result, failure error) {
	defer func() {
		if cause := recover(); cause != nil {
			failure = &EntryError{Index: s.index, Command: nameOf(c), Cause: describePanic(cause), Stack: string(debug.Stack())}
		}
	}()

	if fault := injectedFault.Load(); fault != nil {
		(*fault)(withoutKey(c))
	}
	result.Value, result.Err = f.applyTimed(c, s)
	return result, nil
}

var injectedFault atomic.Pointer[func(Command)]

// InjectFault is for tests. Until remove is called, each FSM of the process calls fault before each command. fault can
// panic, to play a bug that all servers and all commands that replay a log have in common.
func InjectFault(fault func(Command)) (remove func()) {
	injectedFault.Store(&fault)
	return func() { injectedFault.Store(nil) }
}

// describePanic returns the text of a panic. It does not call the cause damage, because that is not known yet.
func describePanic(cause any) string {
	err, _ := cause.(error)
	if found, isDamage := errors.AsType[damage](err); isDamage {
		return string(found)
	}
	return fmt.Sprint(cause)
}

// nameOf returns the name of a command's type. It ignores an idempotency key.
func nameOf(c Command) string { return reflect.TypeOf(withoutKey(c)).Name() }
