package actions

import (
	"context"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/fsm"
)

// A handler parses a request's parameters and returns the operation to execute. If a parameter is
// invalid, the operation is discarded.
type handler func(*params) operation

// An operation executes a request on the leader.
type operation func(context.Context, Metadata) (reply, error)

// query returns an operation that reads the state.
func query(ask func(*fsm.State) (reply, error)) operation {
	return survey(func(_ Metadata, s *fsm.State) (reply, error) { return ask(s) })
}

// queryAs is like survey, for a reply that depends on the caller.
func queryAs(ask func(access.Caller, Metadata, *fsm.State) (reply, error)) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		return query(func(s *fsm.State) (reply, error) { return ask(access.CallerOf(ctx), m, s) })(ctx, m)
	}
}

// survey is like query, but also gives access to the leader's in-memory knowledge.
func survey(ask func(Metadata, *fsm.State) (reply, error)) operation {
	return func(ctx context.Context, m Metadata) (answer reply, err error) {
		err = m.Read(ctx, func(s *fsm.State) (err error) {
			answer, err = ask(m, s)
			return err
		})
		return answer, err
	}
}

// apply applies the command that decides a request, together with the caller's rights, the request's note and its
// idempotency key.
func apply(ctx context.Context, m Metadata, c fsm.Command) (any, error) {
	if access.CallerOf(ctx).MayAdminister() {
		c = fsm.ByAdmin(c)
	}
	return m.Do(ctx, withKey(ctx, withNote(ctx, c)))
}

// change returns an operation that applies a command and renders its value as the reply.
func change[T any](c fsm.Command, render func(T) reply) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		value, err := apply(ctx, m, c)
		if err != nil {
			return nil, err
		}
		t, ok := value.(T)
		if !ok {
			return nil, fmt.Errorf("command %T returned unexpected type %T", c, value)
		}

		answer := render(t)
		answer.Head().Warnings = fsm.WarningOf(value)
		return answer, nil
	}
}

// just returns an operation that applies a command and replies only with the result code.
func just(c fsm.Command) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		value, err := apply(ctx, m, c)
		return &client.Reply{Warnings: fsm.WarningOf(value)}, err
	}
}

// naming guards an operation that assigns a name. A non-nil refusal means that the name is no
// longer allowed for new objects. The operation then fails with refusal, unless taken returns nil
// because an object already has the name. That keeps retries of the creating request idempotent.
func naming(refusal error, taken func(*fsm.State) error, do operation) operation {
	if refusal == nil {
		return do
	}
	return func(ctx context.Context, m Metadata) (reply, error) {
		var free error
		err := m.Read(ctx, func(s *fsm.State) error {
			free = taken(s)
			return nil
		})
		if err != nil {
			return nil, err
		}
		if free != nil {
			return nil, refusal
		}
		return do(ctx, m)
	}
}

// refusing is naming for a kind of object that is newer than the naming rules, so that none has a disallowed name.
func refusing(refusal error, do operation) operation {
	return naming(refusal, func(*fsm.State) error { return refusal }, do)
}

// namingFile is naming for a volume or directory.
func namingFile(path string, do operation) operation {
	return naming(fsm.CheckNewPath(path), func(s *fsm.State) error {
		_, err := s.File(fsm.Root, path)
		return err
	}, do)
}
