package fsm

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"reflect"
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
	version byte
	command Command
}{
	1:   {1, InitCluster{}},
	2:   {1, CreateVolume{}},
	3:   {1, CreateDir{}},
	4:   {1, Delete{}},
	5:   {1, RestoreFile{}},
	6:   {1, Rename{}},
	7:   {1, Extend{}},
	8:   {2, CreateSnapshot{}},
	9:   {1, DeleteSnapshot{}},
	10:  {2, Clone{}},
	11:  {1, Flatten{}},
	12:  {1, Recover{}},
	13:  {1, CleanTask{}},
	14:  {1, Attach{}},
	15:  {2, Detach{}},
	16:  {2, Resume{}},
	17:  {1, RegisterChunkserver{}},
	18:  {1, CreatePool{}},
	19:  {1, Reconfigure{}},
	20:  {1, FlattenProgress{}},
	21:  {1, FlattenDone{}},
	22:  {1, PurgeProgress{}},
	23:  {1, PurgeDone{}},
	24:  {1, ExpireTrash{}},
	25:  {1, Sweep{}},
	26:  {1, DrainChunkserver{}},
	27:  {1, RemoveChunkserver{}},
	28:  {1, NoteServers{}},
	29:  {1, Revive{}},
	30:  {1, CreateToken{}},
	31:  {1, RevokeToken{}},
	32:  {1, Upgrade{}},
	33:  {1, Tick{}},
	34:  {1, Reattach{}},
	35:  {1, LocateChunkserver{}},
	36:  {1, Reserve{}},
	37:  {1, Unreserve{}},
	38:  {1, TakeOver{}},
	39:  {1, MarkVolume{}},
	40:  {1, Claim{}},
	41:  {1, HoldSnapshot{}},
	42:  {1, ReleaseSnapshot{}},
	43:  {1, SetSchedule{}},
	44:  {1, RemoveSchedule{}},
	45:  {1, RunSchedule{}},
	46:  {1, LimitVolume{}},
	47:  {1, SetQuota{}},
	48:  {1, CreateSnapshots{}},
	49:  {1, LimitSpace{}},
	50:  {1, NoteSpace{}},
	51:  {1, LabelVolume{}},
	52:  {1, LowerLimit{}},
	53:  {1, AddPool{}},
	54:  {1, SetPool{}},
	55:  {1, DeletePool{}},
	56:  {1, AddRange{}},
	57:  {1, DiscardCopysets{}},
	58:  {1, CreateJoinToken{}},
	59:  {1, EnrollMachine{}},
	60:  {1, RecordCertificate{}},
	61:  {1, RevokeMachine{}},
	62:  {1, RecordBackup{}},
	63:  {1, ExpectBackup{}},
	64:  {1, ChangeOwner{}},
	65:  {1, CreateStandby{}},
	66:  {1, BeginUpdate{}},
	67:  {1, CommitUpdate{}},
	68:  {1, ActivateStandby{}},
	69:  {1, LimitRebuild{}},
	70:  {1, AcceptLoss{}},
	71:  {1, RecordPositions{}},
	72:  {1, RejectChunkserver{}},
	73:  {1, CreateLogin{}},
	74:  {1, RedeemLogin{}},
	75:  {1, RecordEvents{}},
	76:  {1, SetWebhook{}},
	77:  {1, RecordDelivery{}},
	78:  {1, RecordNode{}},
	79:  {1, RemoveDrive{}},
	80:  {1, RetireNode{}},
	81:  {1, FinishRetirement{}},
	82:  {1, MaintainNode{}},
	83:  {1, Restart{}},
	84:  {1, Pair{}},
	85:  {1, SetBackupJob{}},
	86:  {1, RemoveBackupJob{}},
	87:  {1, PauseBackupJob{}},
	88:  {1, QueueBackupRun{}},
	89:  {1, ClaimBackupRun{}},
	90:  {1, UpdateBackupRun{}},
	91:  {1, ReportRunner{}},
	92:  {1, SetEncrypted{}},
	93:  {1, GroupVolume{}},
	94:  {1, RunGroupSchedule{}},
	95:  {1, RecoverGroup{}},
	96:  {1, CommitStaged{}},
	97:  {1, RecordFence{}},
	98:  {1, AcceptOlderBlocks{}},
	99:  {1, DiscardLastCopies{}},
	100: {1, SetHeartbeat{}},
	101: {1, BeginMove{}},
	102: {1, SnapshotMove{}},
	103: {1, AdvanceMove{}},
	104: {1, RenewMove{}},
	105: {1, SwapMove{}},
	106: {1, FinishMove{}},
	107: {1, CancelMove{}},
	108: {1, RecordTombstones{}},
	109: {1, AdoptMove{}},
	110: {1, RecordGrowth{}},
	111: {1, PlanCopy{}},
	112: {1, ClaimMove{}},
	113: {1, StopMove{}},
	114: {1, SetCluster{}},
	115: {1, RecordUse{}},
	116: {1, SetPersistentVolume{}},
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
func Encode(c Command) []byte {
	kind, ok := types[reflect.TypeOf(c)]
	if !ok {
		panic(fmt.Sprintf("fsm: %T is not in the table of commands", c))
	}
	body, err := json.Marshal(c)
	if err != nil {
		panic(fmt.Sprintf("fsm: encode %T: %v", c, err)) // cannot happen: commands contain only plain values
	}
	return append([]byte{kind, commands[kind].version}, body...)
}

// decode is the inverse of Encode. It rejects unknown types, versions and fields, and trailing
// data.
func decode(data []byte) (Command, error) {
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
