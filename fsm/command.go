package fsm

import "reflect"

// Command is a state change. It carries every input other than the state itself: the proposer
// chooses IDs, times and random values.
type Command interface {
	// apply does the command's work, or returns an *Error. [State.execute] then undoes its changes.
	apply(s *State) (any, error)
}

// commands maps type bytes to commands. The type byte and the version are part of the log format,
// so a type byte is never reassigned. New commands and fields are gated as format.go describes. Any
// other change to a command's fields needs a new type, because the logs of all releases must replay.
var commands = [...]struct {
	command   Command
	format    uint64     // the first one that allows the command
	version   byte       // of the command's encoding
	protected permission // who may run the command on a protected volume
	traits    trait
}{
	1:   {InitCluster{}, 2, 1, notByOwner, harmless},
	2:   {CreateVolume{}, 2, 1, ownerMay, brief | leavesNoWork},
	3:   {CreateDir{}, 2, 1, notByOwner, brief | leavesNoWork},
	4:   {Delete{}, 2, 1, noneMay, takesClock | takesNote | bindsVolume},
	5:   {RestoreFile{}, 2, 1, ownerMay, 0},
	6:   {Rename{}, 2, 1, adminMay, 0},
	7:   {Extend{}, 2, 1, ownerMay, brief},
	8:   {CreateSnapshot{}, 2, 2, ownerMay, brief | bindsVolume},
	9:   {DeleteSnapshot{}, 2, 1, adminMay, takesNote}, // the owner may delete snapshots that no schedule has taken
	10:  {Clone{}, 2, 2, ownerMay, brief | takesClock},
	11:  {Flatten{}, 2, 1, ownerMay, 0},
	12:  {Recover{}, 2, 1, noneMay, takesClock | bindsVolume}, // an administrator may discard an interrupted update of a standby volume
	13:  {CleanTask{}, 2, 1, ownerMay, 0},
	14:  {Attach{}, 2, 1, notByOwner, 0},
	15:  {Detach{}, 2, 2, notByOwner, harmless},
	16:  {Resume{}, 2, 2, notByOwner, harmless},
	17:  {RegisterChunkserver{}, 2, 1, notByOwner, harmless},
	18:  {CreatePool{}, 2, 1, notByOwner, 0},
	19:  {Reconfigure{}, 2, 1, notByOwner, harmless},
	20:  {FlattenProgress{}, 2, 1, notByOwner, 0},
	21:  {FlattenDone{}, 2, 1, notByOwner, 0},
	22:  {PurgeProgress{}, 2, 1, notByOwner, 0},
	23:  {PurgeDone{}, 2, 1, notByOwner, 0},
	24:  {ExpireTrash{}, 2, 1, notByOwner, 0},
	25:  {Sweep{}, 2, 1, notByOwner, 0},
	26:  {DrainChunkserver{}, 2, 1, notByOwner, needsNoIDs},
	27:  {RemoveChunkserver{}, 2, 1, notByOwner, needsNoIDs | harmless},
	28:  {NoteServers{}, 2, 1, notByOwner, harmless},
	29:  {Revive{}, 2, 1, notByOwner, scansAll | harmless},
	30:  {CreateToken{}, 2, 1, notByOwner, needsNoIDs | harmless},
	31:  {RevokeToken{}, 2, 1, notByOwner, needsNoIDs | harmless},
	32:  {Upgrade{}, 2, 1, notByOwner, scansAll | harmless}, // any format, because the leader proposes it only when all servers support it
	33:  {Tick{}, 3, 1, notByOwner, harmless},
	34:  {Reattach{}, 3, 1, notByOwner, 0},
	35:  {LocateChunkserver{}, 3, 1, notByOwner, harmless},
	36:  {Reserve{}, 4, 1, ownerMay, 0},
	37:  {Unreserve{}, 4, 1, ownerMay, harmless},
	38:  {TakeOver{}, 4, 1, ownerMay, harmless},
	39:  {MarkVolume{}, 4, 1, adminMay, 0},
	40:  {Claim{}, 4, 1, notByOwner, 0},
	41:  {HoldSnapshot{}, 5, 1, ownerMay, takesClock | harmless},
	42:  {ReleaseSnapshot{}, 5, 1, ownerMay, harmless},
	43:  {SetSchedule{}, 5, 1, adminMay, takesClock},
	44:  {RemoveSchedule{}, 5, 1, adminMay, 0},
	45:  {RunSchedule{}, 5, 1, notByOwner, 0},
	46:  {LimitVolume{}, 5, 1, ownerMay, 0},
	47:  {SetQuota{}, 5, 1, notByOwner, 0},
	48:  {CreateSnapshots{}, 5, 1, ownerMay, 0},
	49:  {LimitSpace{}, 5, 1, notByOwner, 0},
	50:  {NoteSpace{}, 5, 1, notByOwner, harmless},
	51:  {LabelVolume{}, 6, 1, ownerMay, 0},
	52:  {LowerLimit{}, 6, 1, ownerMay, 0},
	53:  {AddPool{}, 6, 1, notByOwner, 0},
	54:  {SetPool{}, 6, 1, notByOwner, 0},
	55:  {DeletePool{}, 6, 1, notByOwner, 0},
	56:  {AddRange{}, 6, 1, notByOwner, 0},
	57:  {DiscardCopysets{}, 6, 1, notByOwner, 0},
	58:  {CreateJoinToken{}, 6, 1, notByOwner, needsNoIDs | harmless},
	59:  {EnrollMachine{}, 6, 1, notByOwner, needsNoIDs | harmless},
	60:  {RecordCertificate{}, 6, 1, notByOwner, needsNoIDs | harmless},
	61:  {RevokeMachine{}, 6, 1, notByOwner, needsNoIDs | harmless},
	62:  {RecordBackup{}, 6, 1, adminMay, 0},
	63:  {ExpectBackup{}, 6, 1, adminMay, 0},
	64:  {ChangeOwner{}, 6, 1, notByOwner, takesClock},
	65:  {CreateStandby{}, 6, 1, ownerMay, 0},
	66:  {BeginUpdate{}, 6, 1, adminMay, 0},
	67:  {CommitUpdate{}, 6, 1, adminMay, 0},
	68:  {ActivateStandby{}, 6, 1, adminMay, 0},
	69:  {LimitRebuild{}, 6, 1, notByOwner, needsNoIDs | harmless},
	70:  {AcceptLoss{}, 6, 1, notByOwner, scansAll},
	71:  {RecordPositions{}, 7, 1, notByOwner, harmless},
	72:  {RejectChunkserver{}, 7, 1, notByOwner, harmless},
	73:  {CreateLogin{}, 7, 1, notByOwner, needsNoIDs | harmless},
	74:  {RedeemLogin{}, 7, 1, notByOwner, needsNoIDs | harmless},
	75:  {RecordEvents{}, 7, 1, notByOwner, needsNoIDs | harmless},
	76:  {SetWebhook{}, 7, 1, notByOwner, needsNoIDs | harmless},
	77:  {RecordDelivery{}, 7, 1, notByOwner, needsNoIDs | harmless},
	78:  {RecordNode{}, 7, 1, notByOwner, harmless},
	79:  {RemoveDrive{}, 7, 1, notByOwner, 0},
	80:  {RetireNode{}, 7, 1, notByOwner, 0},
	81:  {FinishRetirement{}, 7, 1, notByOwner, harmless},
	82:  {MaintainNode{}, 7, 1, notByOwner, harmless},
	83:  {Restart{}, 7, 1, notByOwner, harmless},
	84:  {Pair{}, 7, 1, ownerMay, 0},
	85:  {SetBackupJob{}, 7, 1, notByOwner, 0},
	86:  {RemoveBackupJob{}, 7, 1, notByOwner, 0},
	87:  {PauseBackupJob{}, 7, 1, notByOwner, 0},
	88:  {QueueBackupRun{}, 7, 1, notByOwner, 0},
	89:  {ClaimBackupRun{}, 7, 1, notByOwner, 0},
	90:  {UpdateBackupRun{}, 7, 1, notByOwner, harmless},
	91:  {ReportRunner{}, 7, 1, notByOwner, needsNoIDs | harmless},
	92:  {SetEncrypted{}, 7, 1, ownerMay, 0},
	93:  {GroupVolume{}, 7, 1, adminMay, 0},
	94:  {RunGroupSchedule{}, 7, 1, notByOwner, 0},
	95:  {RecoverGroup{}, 7, 1, noneMay, takesClock | bindsVolume},
	96:  {CommitStaged{}, 7, 1, adminMay, 0},
	97:  {RecordFence{}, 8, 1, notByOwner, harmless},
	98:  {AcceptOlderBlocks{}, 8, 1, notByOwner, 0},
	99:  {DiscardLastCopies{}, 8, 1, notByOwner, 0},
	100: {SetHeartbeat{}, 8, 1, notByOwner, needsNoIDs | harmless},
	101: {BeginMove{}, 8, 1, notByOwner, 0},
	102: {SnapshotMove{}, 8, 1, notByOwner, 0},
	103: {AdvanceMove{}, 8, 1, notByOwner, 0},
	104: {RenewMove{}, 8, 1, notByOwner, 0},
	105: {SwapMove{}, 8, 1, notByOwner, 0},
	106: {FinishMove{}, 8, 1, notByOwner, 0},
	107: {CancelMove{}, 8, 1, notByOwner, 0},
	108: {RecordTombstones{}, 8, 1, notByOwner, harmless},
	109: {AdoptMove{}, 8, 1, notByOwner, harmless},
	110: {RecordGrowth{}, 9, 1, notByOwner, harmless},
	111: {PlanCopy{}, 9, 1, ownerMay, 0},
	112: {ClaimMove{}, 9, 1, notByOwner, 0},
	113: {StopMove{}, 9, 1, notByOwner, 0},
	114: {SetCluster{}, 9, 1, notByOwner, 0},
	115: {RecordUse{}, 9, 1, notByOwner, harmless},
	116: {SetPersistentVolume{}, 9, 1, ownerMay, 0},
	117: {CompareStates{}, 11, 1, notByOwner, harmless},
	118: {SetExpiry{}, 11, 1, noneMay, takesClock}, // removing an expiry is allowed, but a protected volume has none
	119: {Once{Command: CreateDir{}}, 12, 1, notByOwner, takesClock},
	120: {Supersede{}, 12, 1, notByOwner, harmless},
	121: {ShareSnapshot{}, 12, 1, ownerMay, takesNote | harmless},
	122: {UnshareSnapshot{}, 12, 1, ownerMay, needsNoIDs | takesNote | harmless},
	123: {ProtectVolume{}, 12, 1, notByOwner, takesNote | harmless},
	124: {DisableUser{}, 12, 1, notByOwner, needsNoIDs | takesClock | takesNote | harmless},
	125: {ConvertToImages{}, 13, 1, noneMay, bindsVolume},
	126: {ConvertFromImages{}, 13, 1, ownerMay, bindsVolume},
	127: {BeginDraft{}, 13, 1, neverApplies, takesClock},
	128: {SaveDraft{}, 13, 1, neverApplies, 0},
	129: {ConfirmImage{}, 13, 1, ownerMay, 0},
	130: {RenewReservation{}, 13, 1, neverApplies, brief | takesClock},
	131: {RecordTokenUse{}, 13, 1, notByOwner, needsNoIDs | harmless},
	132: {CancelFlatten{}, 14, 1, notByOwner, 0},
	133: {VerifyVolumes{}, 16, 1, notByOwner, harmless},
	134: {Rescue{}, 16, 1, ownerMay, harmless},
	135: {AcceptRestoredAccess{}, 16, 1, notByOwner, needsNoIDs | harmless},
	136: {PruneSets{}, 16, 1, notByOwner, 0},
	137: {SetAddress{}, 16, 1, notByOwner, needsNoIDs | harmless},
	138: {AllowClient{}, 16, 1, notByOwner, needsNoIDs | harmless},
	139: {RecordClientTokens{}, 16, 1, notByOwner, needsNoIDs | harmless},
	140: {DeleteUser{}, 17, 1, notByOwner, takesClock | takesNote},
	141: {AdvanceUserDeletion{}, 17, 1, notByOwner, 0},
	142: {SetSourceDeleted{}, 18, 1, adminMay, 0},
	143: {ResetClone{}, 18, 1, noneMay, takesClock | takesNote | bindsVolume},
}

// types is the inverse of commands.
var types = func() map[reflect.Type]byte {
	types := make(map[reflect.Type]byte)
	for i := 1; i < len(commands); i++ {
		types[reflect.TypeOf(commands[i].command)] = byte(i)
	}
	return types
}()
