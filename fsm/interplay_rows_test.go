package fsm

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/phrase"
)

// This file lists what TestInterplay crosses. A new state needs a row in lifetimes or conditions, and a line in
// scene.traits. A new command needs a row in operations or automaticSteps, or a place in unrelatedCommands.

// An act is a named sequence of commands.
type act struct {
	name string
	play func(*scene)
}

// fixed returns an act whose commands do not depend on the scene.
func fixed(name string, commands ...Command) act {
	return act{name, func(s *scene) { s.do(commands...) }}
}

const sceneHour = 3600 * 1_000_000

// The UUIDs of the objects of /v.
var (
	sceneTask, sceneSnapshot, sceneDisk, sceneMover = id(11), id(12), id(13), id(14)

	sceneNew = id(15) // for the object that an operation creates
)

func cloneSubject(expiresIn uint64, disposable bool) Clone {
	return Clone{User: "ann", Path: "/gold", Name: "v1", Destination: "/v", Lazy: true, UUID: sceneTask, ExpiresIn: expiresIn, Disposable: disposable}
}

// lifetimes are the columns of the table. Each creates the clone /v.
var lifetimes = []act{
	fixed("lasting", cloneSubject(0, false)),
	fixed("expiring", cloneSubject(sceneHour, false)),
	fixed("disposable", cloneSubject(sceneHour, true)),
	{"private", func(s *scene) {
		private := cloneSubject(sceneHour, true)
		private.Private = true
		s.do(private)
	}},
	{"deferred", func(s *scene) {
		s.do(cloneSubject(0, false), CreateSnapshot{User: "ann", Path: "/v", Name: "last", UUID: id(20)},
			Delete{User: "ann", Path: "/v", Deferred: true}, DeleteSnapshot{User: "ann", UUID: id(20)})
		s.purge()
	}},
}

var (
	reserveSubject  = Reserve{User: "ann", Path: "/v", Machine: "m", Device: "d", UUID: sceneDisk}
	scheduleSubject = SetSchedule{User: "ann", Path: "/v", Every: sceneHour, Keep: "1"}
	updateSubject   = BeginUpdate{User: "ann", Reservation: sceneDisk, Cluster: "c", Source: "s", Size: gib, Overwrite: true}
	commitSubject   = CommitUpdate{User: "ann", Reservation: sceneDisk, Size: gib}
	protectSubject  = ProtectVolume{Path: "/v", Protect: true}
	cloneChild      = Clone{User: "ann", Snapshot: sceneSnapshot, Destination: "/child", Lazy: true, UUID: id(21)}
	recycleChild    = Delete{User: "ann", Path: "/child"}

	takeImage    = CreateSnapshot{User: "ann", Path: "/v", Name: "mine", UUID: id(22)}
	shareImage   = ShareSnapshot{User: "ann", UUID: takeImage.UUID, With: []string{"guest"}}
	deleteImage  = DeleteSnapshot{User: "ann", UUID: takeImage.UUID}
	cloneAsGuest = Clone{User: "guest", Path: "/v", Newest: true, Destination: "/guest", Lazy: true, UUID: id(24)}
	recycleGuest = Delete{User: "guest", Path: "/guest"}

	convertSubject = ConvertToImages{User: "ann", Path: "/v", Name: "mine", UUID: takeImage.UUID}
	draftSubject   = BeginDraft{User: "ann", Path: "/v", Machine: "m", Device: "d", UUID: sceneDisk, ExpiresIn: sceneHour}
	saveSubject    = SaveDraft{User: "ann", Draft: sceneDisk}
)

var restoreSubject = Revive{Time: 1 << 40, Chunkservers: 2, Restore: true}

// verified returns the condition after a restore of the metadata in which the drives have a record of /v.
func verified(name string, record func(Volume) chunk.Liveness) act {
	return act{name, func(s *scene) {
		found := record(s.v)
		s.do(restoreSubject)
		s.do(AcceptRestoredAccess{})
		s.verify(found)
		for _, a := range s.State().Attachments() {
			s.do(Detach{Attachment: a.ID})
		}
	}}
}

// verify verifies all restored volumes. Only /v has a record.
func (s *scene) verify(ofSubject chunk.Liveness) {
	var c VerifyVolumes
	for _, id := range s.State().Unverified(s.State().RangeOf(s.v)) {
		var record chunk.Liveness
		if id == s.v.ID {
			record = ofSubject
		}
		record.Volume = id
		c.Records = append(c.Records, record)
	}
	s.do(c)
}

// conditions are the rows of the table. Each begins with /v and its system snapshot /v@s.
var conditions = []act{
	fixed("idle"),
	fixed("attached", Attach{Path: "/v"}),
	fixed("disconnected", Attach{Path: "/v"}, Detach{Attachment: 1, Clock: sceneHour}),
	fixed("reserved", reserveSubject),
	fixed("snapshotted", takeImage),
	fixed("shared", takeImage, shareImage),
	fixed("guest-cloned", takeImage, shareImage, cloneAsGuest),
	fixed("guest-recycled", takeImage, shareImage, cloneAsGuest, recycleGuest),
	fixed("guest-hidden", takeImage, shareImage, cloneAsGuest, recycleGuest, deleteImage),
	fixed("held", HoldSnapshot{User: "ann", UUID: sceneSnapshot, Owner: "audit", Time: maxHoldTime}),
	fixed("backed-up", HoldSnapshot{User: "ann", UUID: sceneSnapshot, Owner: phrase.BackupHold + "/mnt", Time: maxHoldTime}),
	fixed("backing-up", Reserve{User: "ann", Path: "/v", Snapshot: "s", Machine: "m", Device: phrase.BackupDevice + "1", UUID: sceneDisk}, Claim{Reservation: sceneDisk}),
	fixed("cloned", cloneChild),
	fixed("clone-recycled", cloneChild, recycleChild),
	fixed("hidden-base", cloneChild, recycleChild, DeleteSnapshot{User: "ann", UUID: sceneSnapshot, Deferred: true}),
	{"scheduled", func(s *scene) { // retention must spare the base of a recycled clone
		if v, _ := s.current(s.v); v.Deleting { // a schedule skips it, so the snapshot must precede the deletion
			s.do(RestoreFile{User: "ann", Path: "/v"}, CreateSnapshot{User: "ann", Path: "/v", Name: "last", UUID: id(29)})
			defer s.purge()
			defer s.do(Delete{User: "ann", Path: "/v", Deferred: true}, DeleteSnapshot{User: "ann", UUID: id(29)})
		}
		s.do(scheduleSubject, RunSchedule{Volume: s.v.ID, UUID: id(23)},
			Clone{User: "ann", Snapshot: id(23), Destination: "/child", Lazy: true, UUID: id(21)}, recycleChild, Extend{User: "ann", Path: "/v", Size: 2 * gib})
	}},
	fixed("grouped", GroupVolume{User: "ann", Path: "/v", Group: "g"}, GroupVolume{User: "ann", Path: "/gold", Group: "g"}, scheduleSubject),
	fixed("flattening", Flatten{User: "ann", Path: "/v"}),
	fixed("moving", BeginMove{Path: "/v", Pool: "fast", Mover: sceneMover}),
	fixed("standby", reserveSubject, updateSubject, commitSubject),
	fixed("protected", protectSubject),
	fixed("protected-reserved", reserveSubject, protectSubject),
	fixed("protected-group", GroupVolume{User: "ann", Path: "/v", Group: "g"}, GroupVolume{User: "ann", Path: "/gold", Group: "g"}, scheduleSubject,
		ProtectVolume{Path: "/gold", Protect: true}),
	fixed("protected-moving", protectSubject, BeginMove{Path: "/v", Pool: "fast", Mover: sceneMover}),
	fixed("protection-pending", reserveSubject, updateSubject, commitSubject, protectSubject),
	fixed("image", convertSubject),
	fixed("drafting", convertSubject, draftSubject),
	fixed("draft-discarded", convertSubject, draftSubject, Unreserve{User: "ann", UUID: sceneDisk}),
	fixed("image-doubtful", convertSubject, Revive{Time: 1 << 40, Chunkservers: 2}),
	fixed("unverified", restoreSubject, AcceptRestoredAccess{}),
	verified("lost-snapshot", func(v Volume) chunk.Liveness { return chunk.Liveness{Dead: []chunk.Range{{From: 1, To: v.Seq - 1}}} }),
	verified("lost-rollback", func(v Volume) chunk.Liveness { return chunk.Liveness{Rollback: v.Seq + 1} }),
	verified("lost-volume", func(Volume) chunk.Liveness { return chunk.Liveness{Deleted: true} }),
	fixed("owner-disabled", DisableUser{User: "ann", Disable: true}),
	fixed("recycled", Delete{User: "ann", Path: "/v"}),
}

// operations returns the requests of users and clients about v.
func operations(v Volume) []act {
	const ann = "ann"
	path := v.Path
	one := func(c Command) act { return fixed(commandName(c), c) }
	return []act{
		one(CreateVolume{User: ann, Path: "/v", Size: gib}),
		one(Delete{User: ann, Path: path}),
		fixed("Delete, deferred", Delete{User: ann, Path: path, Deferred: true}),
		fixed("Delete, permanent", Delete{User: ann, Path: path, Permanent: true, Volume: v.ID}),
		fixed("Delete, with images", Delete{User: ann, Path: path, Images: true}),
		one(RestoreFile{User: ann, Path: path}),
		one(Rename{User: ann, Path: path, Destination: "/w"}),
		one(ChangeOwner{Path: path, Owner: "bob"}),
		one(ProtectVolume{Path: path, Protect: true}),
		fixed("ProtectVolume, off", ProtectVolume{Path: path}),
		one(DisableUser{User: ann, Disable: true}),
		one(DeleteUser{User: ann}),
		{"DeleteUser and its purge", func(s *scene) {
			s.do(DeleteUser{User: ann}, AdvanceUserDeletion{User: ann, Clock: 2 * sceneRecycleTime})
			s.fence()
			s.do(AdvanceUserDeletion{User: ann, Clock: 3 * sceneRecycleTime})
		}},
		one(Extend{User: ann, Path: path, Size: 3 * gib}),
		one(SetExpiry{User: ann, Path: path, ExpiresIn: sceneHour}),
		fixed("SetExpiry, never", SetExpiry{User: ann, Path: path}),
		one(LabelVolume{User: ann, Path: path, Label: "l"}),
		one(LimitVolume{User: Root, Path: path, Limit: chunk.Limit{IOPS: 1000}}),
		one(LowerLimit{User: ann, Path: path, IOPS: 1000}),
		one(SetEncrypted{User: ann, Path: path, Encrypted: true}),
		one(SetPersistentVolume{User: ann, Path: path, Record: PersistentVolume{Namespace: "n", Claim: "c"}}),

		one(CreateSnapshot{User: ann, Path: path, Name: "new", UUID: sceneNew, Writer: chunk.Token{Attachment: 1, Seq: v.Seq + 1}}),
		one(CreateSnapshots{User: ann, Group: sceneNew, Members: []Member{{Path: path, Name: "new", UUID: sceneNew, Left: v.Left, Writer: chunk.Token{Attachment: 1, Seq: v.Seq + 1}}}}),
		one(DeleteSnapshot{User: ann, UUID: sceneSnapshot}),
		fixed("DeleteSnapshot, deferred", DeleteSnapshot{User: ann, UUID: sceneSnapshot, Deferred: true}),
		fixed("DeleteSnapshot of its parent", DeleteSnapshot{User: ann, Path: "/gold", Name: "v1"}),
		one(HoldSnapshot{User: ann, UUID: sceneSnapshot, Owner: "other", Time: sceneHour}),
		one(ReleaseSnapshot{User: ann, UUID: sceneSnapshot, Owner: "audit"}),
		fixed("DeleteSnapshot of a user snapshot", deleteImage),
		fixed("CreateSnapshot and ShareSnapshot", takeImage, shareImage),
		one(UnshareSnapshot{User: ann, UUID: takeImage.UUID}),
		fixed("Clone of the newest, as a guest", Clone{User: "guest", Path: path, Newest: true, Destination: "/new", Lazy: true, UUID: sceneNew}),
		one(SetSchedule{User: ann, Path: path, Every: sceneHour, Keep: "2"}),
		one(RemoveSchedule{User: ann, Path: path, Snapshots: true}),
		one(GroupVolume{User: ann, Path: path, Group: "other"}),
		one(Recover{User: ann, Snapshot: sceneSnapshot, UUID: sceneNew}),
		fixed("RecoverGroup, as the only member", GroupVolume{User: ann, Path: "/gold"}, RecoverGroup{User: ann, Path: path, Name: "s", UUID: sceneNew}),
		one(Clone{User: ann, Snapshot: sceneSnapshot, Destination: "/new", Lazy: true, UUID: sceneNew}),
		one(ResetClone{User: ann, Path: path, Volume: v.ID, UUID: sceneNew}),
		fixed("ResetClone to the newest image, and its undo", ResetClone{User: ann, Path: path, Volume: v.ID, UUID: sceneNew, Newest: true},
			Delete{User: ann, Path: path}, RestoreFile{User: ann, Path: join(RecycleBin, TrashName("v", v.ID))}),
		one(Flatten{User: ann, Path: path}),
		one(CleanTask{User: ann, UUID: sceneTask}),

		one(Attach{Path: path}),
		{"Attach, a lost connection, and Reattach", func(s *scene) {
			grant, _ := s.do(Attach{Path: path}).(Grant)
			s.do(Detach{Attachment: grant.Attachment.ID}, Reattach{Attach: Attach{Path: path}, Line: grant.Attachment.ID})
		}},
		one(Detach{Attachment: 1, Closed: true}),
		one(Reserve{User: ann, Path: path, Machine: "m", Device: "new", UUID: sceneNew}),
		one(Unreserve{User: ann, UUID: sceneDisk}),
		one(Claim{Reservation: sceneDisk}),
		one(Supersede{Reservation: sceneDisk, Connection: 1}),
		one(TakeOver{User: ann, UUID: sceneDisk}),
		one(MarkVolume{User: ann, Reservation: sceneDisk, Mark: Formatting}),

		one(ConvertToImages{User: ann, Path: path, UUID: sceneNew}),
		one(ConvertFromImages{User: ann, Path: path}),
		one(BeginDraft{User: ann, Path: path, Machine: "m", Device: "new", UUID: sceneNew, ExpiresIn: sceneHour}),
		one(saveSubject),
		one(RenewReservation{User: ann, UUID: sceneDisk, ExpiresIn: sceneHour}),
		one(ConfirmImage{User: ann, Path: path, Name: "mine", UUID: sceneNew}),
		fixed("Clone of the newest image", Clone{User: ann, Path: path, Image: true, Destination: "/new", Lazy: true, UUID: sceneNew}),

		one(Rescue{User: ann, Path: path}),
		one(ExpectBackup{User: ann, Path: path, MaxAge: sceneHour}),
		one(RecordBackup{User: ann, Snapshot: sceneSnapshot}),
		one(CreateStandby{Reserve: Reserve{User: ann, Path: "/new", Machine: "m", Device: "new", UUID: sceneNew}, Owner: ann, Cluster: "c", Source: "s", Parent: sceneSnapshot}),
		fixed("BeginUpdate and CommitUpdate", updateSubject, commitSubject),
		one(SetSourceDeleted{User: ann, Path: path, Deleted: true}),
		one(ActivateStandby{User: ann, Path: path}),
		one(BeginMove{Path: path, Pool: "fast", Mover: sceneMover}),
		one(CancelMove{Path: path}),
		one(Revive{Time: 1 << 50, Chunkservers: 4}),
	}
}

// automaticSteps are the steps that no user confirms.
var automaticSteps = []act{
	{"retention", (*scene).runSchedule},
	{"retention in a large group", (*scene).pruneAll},
	fixed("the first tick after an hour", Tick{Clock: sceneHour + 1}),
	{"ticks and fences until two hours have passed", func(s *scene) {
		s.do(Tick{Clock: sceneHour + 1})
		s.fence()
		s.do(Tick{Clock: 2 * sceneHour})
	}},
	{"the end of a flatten", func(s *scene) { s.do(FlattenDone{Volume: s.v.ID}) }},
	{"the end of a move", (*scene).finishMove},
	{"the verification of a restore", func(s *scene) { s.verify(chunk.Liveness{}) }},
	{"purges", func(s *scene) {
		s.do(Sweep{Clock: s.State().Clock()})
		s.purge()
	}},
	{"the end of the recycle time", func(s *scene) {
		s.do(Tick{Clock: sceneRecycleTime + 1}, ExpireTrash{Clock: 1}, Tick{Clock: sceneRecycleTime + 2})
		s.purge()
	}},
}

// unrelatedCommands have no row, because the states of the table do not affect them.
var unrelatedCommands = []Command{
	// These only continue or wrap a command that has a row.
	Once{}, Resume{}, Pair{}, FlattenProgress{}, CancelFlatten{}, PurgeProgress{}, CommitStaged{}, PlanCopy{},
	RenewMove{}, ClaimMove{}, StopMove{}, FinishMove{}, RecordTombstones{}, AdoptMove{},

	// These concern the replicas.
	RegisterChunkserver{}, LocateChunkserver{}, DrainChunkserver{}, RemoveChunkserver{}, RejectChunkserver{},
	CreatePool{}, AddPool{}, SetPool{}, DeletePool{}, AddRange{}, Reconfigure{}, DiscardCopysets{}, LimitRebuild{},
	RecordPositions{}, RecordFence{}, AcceptLoss{}, AcceptOlderBlocks{}, DiscardLastCopies{},

	// These change no volume or snapshot.
	InitCluster{}, SetCluster{}, Upgrade{}, NoteServers{}, CompareStates{}, CreateDir{},
	SetQuota{}, LimitSpace{}, NoteSpace{}, RecordGrowth{}, RecordUse{},
	CreateToken{}, RevokeToken{}, RecordTokenUse{}, CreateLogin{}, RedeemLogin{}, CreateJoinToken{}, EnrollMachine{}, RecordCertificate{}, RevokeMachine{},
	AcceptRestoredAccess{}, SetAddress{}, AllowClient{}, RecordClientTokens{},
	RecordEvents{}, SetWebhook{}, RecordDelivery{}, SetHeartbeat{},
	RecordNode{}, RemoveDrive{}, RetireNode{}, FinishRetirement{}, MaintainNode{}, Restart{},
	SetBackupJob{}, RemoveBackupJob{}, PauseBackupJob{}, QueueBackupRun{}, ClaimBackupRun{}, UpdateBackupRun{}, ReportRunner{},
}

// traits returns the properties of /v whose changes the table shows.
func (s *scene) traits() map[string]bool {
	state := s.State()
	v, _ := state.VolumeByFirstID(s.v.ID)
	clients := state.AttachmentsOf(v.ID)
	return map[string]bool{
		"recycled":           v.Trash != nil,
		"deferred":           v.Deleting,
		"expiring":           v.Expiry.At != 0,
		"disposable":         v.Expiry.Disposable,
		"fencing":            len(clients) > 0 && clients[0].Revoked,
		"attached":           len(clients) > 0,
		"reserved":           state.count(byReservation, heads(v.ID, writer))+state.count(byReservation, heads(v.ID, frozen)) > 0,
		"scheduled":          v.Schedule != nil,
		"shared":             state.HasShares(v),
		"protected":          v.protected(),
		"protection-pending": v.Protection == ProtectionPending,
		"image":              v.Image.On,
		"doubtful":           v.Image.Doubtful,
		"mismatch":           v.Mismatch != "",
		"rescued":            v.Rescued,
		"grouped":            v.Group != "",
		"flattening":         v.Flattening,
		"moving":             v.Move != nil,
		"standby":            v.Restored.State == Standby,
	}
}
