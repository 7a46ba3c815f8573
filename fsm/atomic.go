package fsm

import (
	"errors"
	"fmt"
)

// A command is all or nothing. A refusal undoes the command's changes, and becomes its result. So a command need not
// foresee the refusals of the code that it calls. A refusal reaches [State.atomically] in one of two ways:
//
//   - The code returns it.
//   - Code that has no error result passes it to [must].
//
// Before format 18, the servers undid nothing. They kept the changes that preceded a returned refusal, so those formats
// still keep them. They stopped at a refusal that was passed to must, so that one is undone in every format.
const atomicFormat = 18

// An abort is the panic that carries a refusal from [must] to [State.atomically].
type abort struct{ refusal *Error }

func (a abort) String() string { return "refused outside of a command: " + a.refusal.Detail }

// must ends the running command if err is not nil. A refusal becomes the command's result. Only corruption or a bug
// can cause any other error, so that one stops the server, which would otherwise diverge from the others.
func must(err error) {
	if err == nil {
		return
	}
	if refusal, refused := errors.AsType[*Error](err); refused {
		panic(abort{refusal})
	}
	panic(damagef("%v", err))
}

// mustExist stops the server if the lookup of a record to which another one refers has failed. That is no refusal,
// because only this server may have lost the record.
func mustExist(err error) {
	if err != nil {
		panic(damagef("%v", err))
	}
}

// execute applies a command, or nothing of it.
func (s *State) execute(c Command) (value any, err error) {
	switch c.(type) {
	case Once: // it executes its command, and then keeps the receipt of a refusal
		return c.apply(s)
	case Upgrade: // it converts the file past the undo log, and refuses nothing
		return c.apply(s)
	}

	err = s.atomically(func() (err error) {
		value, err = c.apply(s)
		return err
	})
	return value, err
}

// atomically calls change, and undoes its changes if it is refused. Calls may nest.
func (s *State) atomically(change func() error) (err error) {
	log := s.undoLog()
	mark := log.begin()
	defer log.end()

	defer func() {
		cause := recover()
		aborted, isAbort := cause.(abort)
		switch {
		case isAbort:
			s.undoTo(mark)
			err = aborted.refusal
		case cause != nil:
			panic(cause)
		}
	}()

	err = change()
	if _, refused := errors.AsType[*Error](err); refused && s.Format() >= atomicFormat {
		s.undoTo(mark)
	}
	return err
}

// A RefusedStep is a part of a background command that was refused and undone. A later command tries it again.
type RefusedStep struct {
	Clock   uint64 // the cluster clock at that time
	Step    string // such as "expire clone /a"
	Refusal string
}

func (r RefusedStep) Error() string { return fmt.Sprintf("cannot %s: %s", r.Step, r.Refusal) }

// tryStep does one independent part of a background command, and reports whether that has succeeded. A refusal undoes
// only this part, so that one object cannot block the work on all others. action and object name the part.
func (s *State) tryStep(action, object string, change func()) (done bool) {
	err := s.atomically(func() error {
		change()
		return nil
	})
	if err != nil {
		s.refusedStep = &RefusedStep{Clock: s.Clock(), Step: action + " " + object, Refusal: err.Error()}
	}
	return err == nil
}

// RefusedStep returns the last step that was refused since this FSM was opened, if there is one.
func (f *FSM) RefusedStep() (RefusedStep, bool) {
	if last := f.refusedStep.Load(); last != nil {
		return *last, true
	}
	return RefusedStep{}, false
}
