package api

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// action takes the parameters of a request and returns what is to be done. If a
// parameter is refused, what it returns is not used.
type action func(*params) operation

// operation carries out a request on the leader.
type operation func(context.Context, Metadata) (reply, error)

// request is a request whose parameters make sense.
type request struct {
	action         string
	user           string // who is said to make it; "" in some that are about all users
	administrative bool
	do             operation
	warnings       string // for client.Reply.Warnings
}

// actions is everything that users can ask about what is theirs.
var actions = map[string]action{
	"CreateDir":   createDir,
	"ListFile":    listFile,
	"DeleteFile":  deleteFile,
	"Rename":      rename,
	"RestoreFile": restoreFile,

	"CreateFile": createFile,
	"Extend":     extend,

	"CreateSnapshot":      createSnapshot,
	"CreateSnapshots":     createSnapshots,
	"DeleteSnapshot":      deleteSnapshot,
	"CancelSnapshot":      cancelSnapshot,
	"HoldSnapshot":        holdSnapshot,
	"ReleaseSnapshot":     releaseSnapshot,
	"SetSchedule":         setSchedule,
	"RemoveSchedule":      removeSchedule,
	"GetSchedules":        getSchedules,
	"GetFileSnapshotInfo": getFileSnapshotInfo,
	"GetFileSnapshotList": getFileSnapshotList,
	"GetChangedRanges":    getChangedRanges,

	"Clone":             clone,
	"Flatten":           flatten,
	"Children":          children,
	"GetCloneRefStatus": getCloneRefStatus,
	"GetFamily":         getFamily,
	"Recover":           recoverVolume,

	"GetCloneTasks":    getCloneTasks,
	"GetCloneTaskList": getCloneTaskList,
	"CleanCloneTask":   cleanCloneTask,

	"CreateReservation": createReservation,
	"DeleteReservation": deleteReservation,
	"TakeOver":          takeOver,
	"GetReservations":   getReservations,
	"MarkFile":          markFile,

	"GetCaller": getCaller,
	"GetQuota":  getQuota,
	"GetSpace":  getSpace,
}

// administration is what only administrators can ask: everything about the
// machines that make up the cluster, and about who may use it.
var administration = map[string]action{
	"ListChunkservers":  listChunkservers,
	"DrainChunkserver":  drainChunkserver,
	"RemoveChunkserver": removeChunkserver,
	"ListCopysets":      listCopysets,
	"ListAttachments":   listAttachments,
	"GetBackup":         getBackup,

	"CreateToken": createToken,
	"RevokeToken": revokeToken,
	"ListTokens":  listTokens,

	"LimitFile":  limitFile,
	"SetQuota":   setQuota,
	"ListQuotas": listQuotas,

	"ListServers":        listServers,
	"JoinServer":         joinServer,
	"RemoveServer":       removeServer,
	"TransferLeadership": transferLeadership,
}

// asks reports whether an action changes nothing, whatever its parameters are.
func asks(action string) bool {
	return strings.HasPrefix(action, "List") || strings.HasPrefix(action, "Get") || action == "Children"
}

// decode returns what a request wants to be done. With an error it still returns the
// name of the action, if that is a known one.
func decode(query string, now time.Time) (request, error) {
	if len(query) > maxQuery {
		return request{}, refuse(client.BadRequest, "the query has %d bytes: at most %d are allowed", len(query), maxQuery)
	}
	p := parse(query, uint64(now.UnixMicro()))
	name := p.required("Action")
	take, administrative := find(name)
	if take == nil {
		p.fail("parameter Action: %.64q is no action of this service", name)
		return request{}, p.err
	}
	p.required("Version")
	r := request{action: name, administrative: administrative, do: take(p), user: p.optional("User")}
	r.warnings = p.warnings()
	if p.err != nil {
		return request{action: name, warnings: r.warnings}, p.err
	}
	return r, nil
}

// find returns an action, or nil, and whether only administrators can ask for it.
func find(name string) (take action, administrative bool) {
	if take, ok := actions[name]; ok {
		return take, false
	}
	return administration[name], true
}

// query asks the state.
func query(ask func(*fsm.State) (reply, error)) operation {
	return survey(func(_ Metadata, s *fsm.State) (reply, error) { return ask(s) })
}

// survey asks the state, and for what the leader knows besides.
func survey(ask func(Metadata, *fsm.State) (reply, error)) operation {
	return func(ctx context.Context, m Metadata) (answer reply, err error) {
		err = m.Read(ctx, func(s *fsm.State) (err error) {
			answer, err = ask(m, s)
			return err
		})
		return answer, err
	}
}

// change carries out a command and makes a reply of its value.
func change[T any](c fsm.Command, render func(T) reply) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		value, err := m.Do(ctx, c)
		if err != nil {
			return nil, err
		}
		t, ok := value.(T)
		if !ok {
			return nil, fmt.Errorf("%T has the value %T", c, value)
		}
		return render(t), nil
	}
}

// just carries out a command of which only the success is told.
func just(c fsm.Command) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		_, err := m.Do(ctx, c)
		return &client.Reply{}, err
	}
}

// naming guards an operation that gives something a name. If refusal is not nil, the name is
// not given any more: the operation is refused, unless taken finds something that has the
// name. What has the name keeps it, and a repetition of the request that gave it gets the same
// answer.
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

// namingFile is naming for a volume or directory.
func namingFile(path string, do operation) operation {
	return naming(fsm.CheckNewPath(path), func(s *fsm.State) error {
		_, err := s.File(fsm.Root, path)
		return err
	}, do)
}

// pageOf returns the part of a list that a page is.
func pageOf[T any](list []T, p fsm.Page) []T {
	list = list[min(p.Offset, len(list)):]
	return list[:min(p.Limit, len(list))]
}
