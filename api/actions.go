package api

// An action is a row of the table of actions.
type action struct {
	handle handler
	rights rights
	audit  auditor // nil if the action leaves no note among the events
	probe  probe   // suppresses the note of a request without an effect; nil if audit or the command does that

	keyed       bool // it accepts an idempotency key, so it must call apply exactly once; see idempotency.go
	carriesNote bool // its command can record the note of audit; see withNote
	deposes     bool // it can end the leader's term, so a follower keeps waiting for the former leader's reply
	frequent    bool // it is a heartbeat, which is logged at debug level like a query
	secret      bool // its parameters contain a credential, and are not logged
}

// rights is the set of callers that may use an action. It always includes the administrators.
type rights uint8

const admins rights = 0

const (
	// owners are users who name themselves in the parameter User. The handler limits them to their own objects.
	owners rights = 1 << iota
	// anyUser also admits a user who omits the parameter User, because the action concerns no owned object.
	anyUser
	// nodes are the machines with drives, so that root on a machine can replace its drives.
	nodes
	// anonymous needs no authentication, because the handler checks a secret itself.
	anonymous
	// readers admits the other callers even with a read-only token. The action must return no secret, and change
	// nothing but the caller's own session.
	readers
)

// include reports whether r has any of the given callers.
func (r rights) include(callers rights) bool { return r&callers != 0 }

// actions has all actions of the API, by name.
var actions = map[string]action{
	"CreateDir":   {handle: createDir, rights: owners, keyed: true},
	"ListFile":    {handle: listFile, rights: owners | readers},
	"ListLabeled": {handle: listLabeled, rights: owners | readers},
	"DeleteFile":  {handle: deleteFile, rights: owners, keyed: true, audit: notes("%.400s was deleted", "File"), carriesNote: true},
	"Rename":      {handle: rename, rights: owners, keyed: true},
	"RestoreFile": {handle: restoreFile, rights: owners, keyed: true},

	"CreateFile":          {handle: createFile, rights: owners, keyed: true},
	"Extend":              {handle: extend, rights: owners, keyed: true},
	"LabelFile":           {handle: labelFile, rights: owners, keyed: true},
	"SetPersistentVolume": {handle: setPersistentVolume, rights: owners, keyed: true},
	"SetEncrypted":        {handle: setEncrypted, rights: owners, keyed: true},
	"LowerLimit":          {handle: lowerLimit, rights: owners, keyed: true},

	"CreateSnapshot":      {handle: createSnapshot, rights: owners, keyed: true},
	"CreateSnapshots":     {handle: createSnapshots, rights: owners, keyed: true},
	"DeleteSnapshot":      {handle: deleteSnapshot, rights: owners, keyed: true, audit: notesDeletedSnapshot, carriesNote: true},
	"CancelSnapshot":      {handle: cancelSnapshot, rights: owners},
	"HoldSnapshot":        {handle: holdSnapshot, rights: owners, keyed: true},
	"ReleaseSnapshot":     {handle: releaseSnapshot, rights: owners, keyed: true},
	"SetSchedule":         {handle: setSchedule, rights: owners, keyed: true},
	"RemoveSchedule":      {handle: removeSchedule, rights: owners, keyed: true},
	"GetSchedules":        {handle: getSchedules, rights: owners | readers},
	"GetFileSnapshotInfo": {handle: getFileSnapshotInfo, rights: owners | readers},
	"GetFileSnapshotList": {handle: getFileSnapshotList, rights: owners | readers},
	"GetChangedRanges":    {handle: getChangedRanges, rights: owners | readers},

	"ShareSnapshot":   {handle: shareSnapshot, rights: owners, keyed: true, audit: notesShare("was shared", "all users"), carriesNote: true},
	"UnshareSnapshot": {handle: unshareSnapshot, rights: owners, keyed: true, audit: notesShare("is no longer shared", "any user"), carriesNote: true},
	"ListShares":      {handle: listShares, rights: owners | readers},

	"GroupFile":     {handle: groupFile, rights: owners, keyed: true},
	"GetGroups":     {handle: getGroups, rights: owners | readers},
	"SnapshotGroup": {handle: snapshotGroup, rights: owners, keyed: true},
	"RecoverGroup":  {handle: recoverGroup, rights: owners, keyed: true, audit: notes("the group of %.400s was rolled back to snapshot %s", "File", "Name"), probe: probeRollback},

	"Clone":             {handle: clone, rights: owners, keyed: true},
	"Flatten":           {handle: flatten, rights: owners, keyed: true},
	"SetExpiry":         {handle: setExpiry, rights: owners, keyed: true},
	"RemoveExpiry":      {handle: removeExpiry, rights: owners, keyed: true},
	"Children":          {handle: children, rights: owners | readers},
	"GetCloneRefStatus": {handle: getCloneRefStatus, rights: owners | readers},
	"GetFamily":         {handle: getFamily, rights: owners | readers},
	"Recover":           {handle: recoverVolume, rights: owners, keyed: true, audit: notesRollback, probe: probeRollback},
	"CheckRecover":      {handle: checkRecover, rights: owners},

	"GetCloneTasks":    {handle: getCloneTasks, rights: owners | readers},
	"GetCloneTaskList": {handle: getCloneTaskList, rights: owners | readers},
	"CleanCloneTask":   {handle: cleanCloneTask, rights: owners, keyed: true},

	"CreateReservation": {handle: createReservation, rights: owners, keyed: true},
	"DeleteReservation": {handle: deleteReservation, rights: owners, keyed: true, audit: notesDeletedReservation},
	"PairReservation":   {handle: pairReservation, rights: owners, keyed: true},
	"TakeOver":          {handle: takeOver, rights: owners, keyed: true, audit: notesTakeOver, probe: probeTakeOver},
	"GetReservations":   {handle: getReservations, rights: owners | readers},
	"MarkFile":          {handle: markFile, rights: owners, keyed: true},

	"RecordBackup":    {handle: recordBackup, rights: owners, keyed: true},
	"ExpectBackup":    {handle: expectBackup, rights: owners, keyed: true},
	"GetDeletions":    {handle: getDeletions, rights: owners | readers},
	"CreateStandby":   {handle: createStandby, rights: owners, keyed: true},
	"BeginUpdate":     {handle: beginUpdate, rights: owners, keyed: true},
	"CommitUpdate":    {handle: commitUpdate, rights: owners, keyed: true},
	"CommitStaged":    {handle: commitStaged, rights: owners, keyed: true},
	"ActivateStandby": {handle: activateStandby, rights: owners, keyed: true},
	"PlanCopy":        {handle: planCopy, rights: owners},
	"GrantCopy":       {handle: grantCopy, rights: owners},

	"GetCaller": {handle: getCaller, rights: anyUser | readers},
	"GetQuota":  {handle: getQuota, rights: owners | readers},
	"GetSpace":  {handle: getSpace, rights: owners | readers},
	"ListPools": {handle: listPools, rights: anyUser | readers},

	"GetAttachments": {handle: getAttachments, rights: owners | readers},
	"GetHistory":     {handle: getHistory, rights: owners | readers},
	"GetRanking":     {handle: getRanking, rights: owners | readers},

	// A session leaves only the note of CreateLogin. Two more would displace the notes about changes.
	"RedeemLogin":         {handle: redeemLogin, rights: anonymous},
	"Logout":              {handle: logout, rights: anyUser | readers},
	"RecordBackupFailure": {handle: recordBackupFailure, rights: owners},

	"ListChunkservers":  {handle: listChunkservers, rights: admins | readers},
	"DrainChunkserver":  {handle: drainChunkserver, rights: admins},
	"RemoveChunkserver": {handle: removeChunkserver, rights: admins, audit: notes("chunkserver %s was removed", "ID"), probe: probeChunkservers},
	"LimitRebuild":      {handle: limitRebuild, rights: admins},
	"AcceptLoss":        {handle: acceptLoss, rights: admins},
	"DiscardLastCopies": {handle: discardLastCopies, rights: admins},
	"ListCopysets":      {handle: listCopysets, rights: admins | readers},
	"ListAttachments":   {handle: listAttachments, rights: admins | readers},
	"GetBackup":         {handle: getBackup, rights: admins},

	"CreatePool":      {handle: createPool, rights: admins},
	"SetPool":         {handle: setPool, rights: admins},
	"DeletePool":      {handle: deletePool, rights: admins, audit: notes("pool %s was deleted", "Name"), probe: probePools},
	"DiscardCopysets": {handle: discardCopysets, rights: admins, audit: notes("unknown copysets were discarded"), probe: probePools},

	"QueueMove":     {handle: queueMove, rights: admins},
	"GetMove":       {handle: getMove, rights: admins | readers},
	"StopMove":      {handle: stopMove, rights: admins},
	"ClaimMove":     {handle: claimMove, rights: admins},
	"BeginMove":     {handle: beginMove, rights: admins},
	"SnapshotMove":  {handle: snapshotMove, rights: admins},
	"AdvanceMove":   {handle: advanceMove, rights: admins},
	"GetMoveRanges": {handle: getMoveRanges, rights: admins},
	"RenewMove":     {handle: renewMove, rights: admins, frequent: true},
	"PauseMove":     {handle: pauseMove, rights: admins, frequent: true},
	"SwapMove":      {handle: swapMove, rights: admins},
	"CancelMove":    {handle: cancelMove, rights: admins},
	"AdoptMove":     {handle: adoptMove, rights: admins},

	"CreateToken": {handle: createToken, rights: admins, audit: notes("token %.16s was created for %s", "Hash", "For"), probe: probeToken},
	"RevokeToken": {handle: revokeToken, rights: admins, audit: notes("token %.16s was revoked", "Hash"), probe: probeToken},
	"ListTokens":  {handle: listTokens, rights: admins | readers},
	"CreateLogin": {handle: createLogin, rights: admins, audit: notes("login link %.16s was created for %s", "Hash", "For"), probe: probeToken},

	"ListUsers":        {handle: listUsers, rights: admins | readers},
	"CheckDisableUser": {handle: checkDisableUser, rights: admins | readers},
	"DisableUser":      {handle: disableUser, rights: admins, keyed: true, audit: notes("user %s was disabled", "For"), carriesNote: true},
	"EnableUser":       {handle: enableUser, rights: admins, keyed: true, audit: notes("user %s was enabled", "For"), carriesNote: true},

	"ProtectFile":   {handle: protectFile, rights: admins, keyed: true, audit: notes("%.400s was protected", "File"), carriesNote: true},
	"UnprotectFile": {handle: unprotectFile, rights: admins, keyed: true, audit: notes("%.400s is no longer protected", "File"), carriesNote: true},

	"ListEvents":      {handle: listEvents, rights: admins | readers},
	"SetWebhook":      {handle: setWebhook, rights: admins, secret: true},
	"RemoveWebhook":   {handle: removeWebhook, rights: admins, audit: notes("the webhook was removed"), probe: probeNotifications},
	"GetWebhook":      {handle: getWebhook, rights: admins},
	"SetHeartbeat":    {handle: setHeartbeat, rights: admins, secret: true},
	"RemoveHeartbeat": {handle: removeHeartbeat, rights: admins, audit: notes("the heartbeat was removed"), probe: probeNotifications},
	"GetWatch":        {handle: getWatch, rights: admins | readers},

	"GetHistoryFrames": {handle: getHistoryFrames, rights: admins | readers},

	"ListNodes":      {handle: listNodes, rights: admins | readers | nodes},
	"RemoveDrive":    {handle: removeDrive, rights: admins | nodes, audit: notes("the removal of drive %s began", "Name"), probe: probeRemovals},
	"CheckAdopt":     {handle: checkAdopt, rights: admins | nodes},
	"CheckJournal":   {handle: checkJournal, rights: admins | nodes},
	"CheckErase":     {handle: checkErase, rights: admins | nodes},
	"RetireNode":     {handle: retireNode, rights: admins, audit: notes("the retirement of node %s began", "Name"), probe: probeRemovals},
	"MaintainNode":   {handle: maintainNode, rights: admins},
	"RestartCluster": {handle: restartCluster, rights: admins},

	"CreateJoinToken": {handle: createJoinToken, rights: admins, audit: notes("a join token was created for node %s", "Name"), probe: probeMachines},
	"ListMachines":    {handle: listMachines, rights: admins | readers},
	"RevokeMachine":   {handle: revokeMachine, rights: admins, audit: notes("the certificate of node %s was revoked", "Name"), probe: probeMachines},

	"LimitFile":  {handle: limitFile, rights: admins, keyed: true},
	"SetQuota":   {handle: setQuota, rights: admins},
	"ListQuotas": {handle: listQuotas, rights: admins | readers},

	"ChangeOwner":        {handle: changeOwner, rights: admins, keyed: true, audit: notes("%.400s was given to %s", "File", "Owner"), probe: probeOwner},
	"ListOverdueClones":  {handle: listOverdueClones, rights: admins | readers},
	"ListOverdueBackups": {handle: listOverdueBackups, rights: admins | readers},

	"SetBackupJob":    {handle: setBackupJob, rights: admins, audit: notes("backup job %s was created or changed", "Name"), probe: probeBackupJob},
	"ListBackupJobs":  {handle: listBackupJobs, rights: admins | readers},
	"PauseBackupJob":  {handle: pauseBackupJob, rights: admins},
	"ResumeBackupJob": {handle: resumeBackupJob, rights: admins},
	"RemoveBackupJob": {handle: removeBackupJob, rights: admins, audit: notes("backup job %s was removed", "Name"), probe: probeBackupJob},
	"RunBackupJob":    {handle: runBackupJob, rights: admins},
	"FindBackups":     {handle: findBackups, rights: admins},
	"RestoreBackup":   {handle: restoreBackup, rights: admins},
	"ListBackupRuns":  {handle: listBackupRuns, rights: admins | readers},
	"ReportRunner":    {handle: reportRunner, rights: admins, frequent: true},
	"ClaimBackupRun":  {handle: claimBackupRun, rights: admins},
	"UpdateBackupRun": {handle: updateBackupRun, rights: admins, frequent: true},

	"SetCluster":         {handle: setCluster, rights: admins, audit: notes("the cluster's settings were changed"), probe: probeSettings},
	"GetCluster":         {handle: getCluster, rights: admins | readers},
	"ListServers":        {handle: listServers, rights: admins | readers},
	"JoinServer":         {handle: joinServer, rights: admins},
	"RemoveServer":       {handle: removeServer, rights: admins, deposes: true, audit: notes("server %s was removed", "ID"), probe: probeServers},
	"TransferLeadership": {handle: transferLeadership, rights: admins, deposes: true},
}
