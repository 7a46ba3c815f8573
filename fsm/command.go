package fsm

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
)

// Command is a state change. It carries every input other than the state itself: the proposer
// chooses IDs, times and random values.
type Command interface {
	// apply executes the command, or returns an *Error without changing anything.
	apply(s *State) (any, error)
}

// commands maps type bytes to commands. The type byte and the version are part of the log format,
// so a type byte is never reassigned. New commands and fields are gated as format.go describes. Any
// other change to a command's fields needs a new type, because the logs of all releases must replay.
var commands = [...]struct {
	command Command
	format  uint64 // the first one that allows the command
	version byte   // of the command's encoding
}{
	1:   {InitCluster{}, 2, 1},
	2:   {CreateVolume{}, 2, 1},
	3:   {CreateDir{}, 2, 1},
	4:   {Delete{}, 2, 1},
	5:   {RestoreFile{}, 2, 1},
	6:   {Rename{}, 2, 1},
	7:   {Extend{}, 2, 1},
	8:   {CreateSnapshot{}, 2, 2},
	9:   {DeleteSnapshot{}, 2, 1},
	10:  {Clone{}, 2, 2},
	11:  {Flatten{}, 2, 1},
	12:  {Recover{}, 2, 1},
	13:  {CleanTask{}, 2, 1},
	14:  {Attach{}, 2, 1},
	15:  {Detach{}, 2, 2},
	16:  {Resume{}, 2, 2},
	17:  {RegisterChunkserver{}, 2, 1},
	18:  {CreatePool{}, 2, 1},
	19:  {Reconfigure{}, 2, 1},
	20:  {FlattenProgress{}, 2, 1},
	21:  {FlattenDone{}, 2, 1},
	22:  {PurgeProgress{}, 2, 1},
	23:  {PurgeDone{}, 2, 1},
	24:  {ExpireTrash{}, 2, 1},
	25:  {Sweep{}, 2, 1},
	26:  {DrainChunkserver{}, 2, 1},
	27:  {RemoveChunkserver{}, 2, 1},
	28:  {NoteServers{}, 2, 1},
	29:  {Revive{}, 2, 1},
	30:  {CreateToken{}, 2, 1},
	31:  {RevokeToken{}, 2, 1},
	32:  {Upgrade{}, 2, 1}, // any format, because the leader proposes it only when all servers support it
	33:  {Tick{}, 3, 1},
	34:  {Reattach{}, 3, 1},
	35:  {LocateChunkserver{}, 3, 1},
	36:  {Reserve{}, 4, 1},
	37:  {Unreserve{}, 4, 1},
	38:  {TakeOver{}, 4, 1},
	39:  {MarkVolume{}, 4, 1},
	40:  {Claim{}, 4, 1},
	41:  {HoldSnapshot{}, 5, 1},
	42:  {ReleaseSnapshot{}, 5, 1},
	43:  {SetSchedule{}, 5, 1},
	44:  {RemoveSchedule{}, 5, 1},
	45:  {RunSchedule{}, 5, 1},
	46:  {LimitVolume{}, 5, 1},
	47:  {SetQuota{}, 5, 1},
	48:  {CreateSnapshots{}, 5, 1},
	49:  {LimitSpace{}, 5, 1},
	50:  {NoteSpace{}, 5, 1},
	51:  {LabelVolume{}, 6, 1},
	52:  {LowerLimit{}, 6, 1},
	53:  {AddPool{}, 6, 1},
	54:  {SetPool{}, 6, 1},
	55:  {DeletePool{}, 6, 1},
	56:  {AddRange{}, 6, 1},
	57:  {DiscardCopysets{}, 6, 1},
	58:  {CreateJoinToken{}, 6, 1},
	59:  {EnrollMachine{}, 6, 1},
	60:  {RecordCertificate{}, 6, 1},
	61:  {RevokeMachine{}, 6, 1},
	62:  {RecordBackup{}, 6, 1},
	63:  {ExpectBackup{}, 6, 1},
	64:  {ChangeOwner{}, 6, 1},
	65:  {CreateStandby{}, 6, 1},
	66:  {BeginUpdate{}, 6, 1},
	67:  {CommitUpdate{}, 6, 1},
	68:  {ActivateStandby{}, 6, 1},
	69:  {LimitRebuild{}, 6, 1},
	70:  {AcceptLoss{}, 6, 1},
	71:  {RecordPositions{}, 7, 1},
	72:  {RejectChunkserver{}, 7, 1},
	73:  {CreateLogin{}, 7, 1},
	74:  {RedeemLogin{}, 7, 1},
	75:  {RecordEvents{}, 7, 1},
	76:  {SetWebhook{}, 7, 1},
	77:  {RecordDelivery{}, 7, 1},
	78:  {RecordNode{}, 7, 1},
	79:  {RemoveDrive{}, 7, 1},
	80:  {RetireNode{}, 7, 1},
	81:  {FinishRetirement{}, 7, 1},
	82:  {MaintainNode{}, 7, 1},
	83:  {Restart{}, 7, 1},
	84:  {Pair{}, 7, 1},
	85:  {SetBackupJob{}, 7, 1},
	86:  {RemoveBackupJob{}, 7, 1},
	87:  {PauseBackupJob{}, 7, 1},
	88:  {QueueBackupRun{}, 7, 1},
	89:  {ClaimBackupRun{}, 7, 1},
	90:  {UpdateBackupRun{}, 7, 1},
	91:  {ReportRunner{}, 7, 1},
	92:  {SetEncrypted{}, 7, 1},
	93:  {GroupVolume{}, 7, 1},
	94:  {RunGroupSchedule{}, 7, 1},
	95:  {RecoverGroup{}, 7, 1},
	96:  {CommitStaged{}, 7, 1},
	97:  {RecordFence{}, 8, 1},
	98:  {AcceptOlderBlocks{}, 8, 1},
	99:  {DiscardLastCopies{}, 8, 1},
	100: {SetHeartbeat{}, 8, 1},
	101: {BeginMove{}, 8, 1},
	102: {SnapshotMove{}, 8, 1},
	103: {AdvanceMove{}, 8, 1},
	104: {RenewMove{}, 8, 1},
	105: {SwapMove{}, 8, 1},
	106: {FinishMove{}, 8, 1},
	107: {CancelMove{}, 8, 1},
	108: {RecordTombstones{}, 8, 1},
	109: {AdoptMove{}, 8, 1},
	110: {RecordGrowth{}, 9, 1},
	111: {PlanCopy{}, 9, 1},
	112: {ClaimMove{}, 9, 1},
	113: {StopMove{}, 9, 1},
	114: {SetCluster{}, 9, 1},
	115: {RecordUse{}, 9, 1},
	116: {SetPersistentVolume{}, 9, 1},
	117: {CompareStates{}, 11, 1},
	118: {SetExpiry{}, 11, 1},
	119: {Once{Command: CreateDir{}}, 12, 1},
	120: {Supersede{}, 12, 1},
	121: {ShareSnapshot{}, 12, 1},
	122: {UnshareSnapshot{}, 12, 1},
	123: {ProtectVolume{}, 12, 1},
	124: {DisableUser{}, 12, 1},
}

// types is the inverse of commands.
var types = func() map[reflect.Type]byte {
	types := make(map[reflect.Type]byte)
	for i := 1; i < len(commands); i++ {
		types[reflect.TypeOf(commands[i].command)] = byte(i)
	}
	return types
}()

// Encode returns the log encoding of a command, which must be a struct and not a pointer:
//
//	u8 type | u8 version | body: JSON
//
// The body of a [Once] is followed by a newline, and by the encoding of its command.
func Encode(c Command) []byte {
	kind, ok := types[reflect.TypeOf(c)]
	if !ok {
		panic(fmt.Sprintf("fsm: %T is not in the table of commands", c))
	}
	body, err := json.Marshal(c)
	if err != nil {
		panic(fmt.Sprintf("fsm: encode %T: %v", c, err)) // cannot happen: commands contain only plain values
	}
	if once, wraps := c.(Once); wraps {
		body = slices.Concat(body, []byte("\n"), Encode(once.Command))
	}
	return append([]byte{kind, commands[kind].version}, body...)
}

// decode is the inverse of Encode. It rejects unknown types, versions and fields, and trailing
// data.
func decode(data []byte) (Command, error) {
	if !isOnce(data) {
		return decodeSingle(data)
	}

	outer, inner, _ := bytes.Cut(data, []byte("\n"))
	if isOnce(inner) {
		return nil, errors.New("a command has two idempotency keys")
	}
	c, err := decodeSingle(outer)
	if err != nil {
		return nil, err
	}

	once := c.(Once)
	once.Command, err = decodeSingle(inner)
	return once, err
}

func isOnce(data []byte) bool { return len(data) > 0 && data[0] == types[reflect.TypeFor[Once]()] }

// decodeSingle decodes one header and its body.
func decodeSingle(data []byte) (Command, error) {
	const header = 2
	if len(data) < header {
		return nil, fmt.Errorf("truncated command of %d bytes", len(data))
	}
	kind, version := int(data[0]), data[1]
	if kind == 0 || kind >= len(commands) {
		return nil, fmt.Errorf("unknown command type %d: install the version that the other servers run", kind)
	}
	row := commands[kind]
	if version != row.version {
		return nil, fmt.Errorf("%T has version %d, but this server supports version %d", row.command, version, row.version)
	}
	d := json.NewDecoder(bytes.NewReader(data[header:]))
	d.DisallowUnknownFields()
	c := reflect.New(reflect.TypeOf(row.command))
	if err := d.Decode(c.Interface()); err != nil {
		return nil, fmt.Errorf("decode %T: %w", row.command, err)
	}
	if _, err := d.Token(); err != io.EOF {
		return nil, fmt.Errorf("decode %T: trailing data", row.command)
	}
	return c.Elem().Interface().(Command), nil
}
