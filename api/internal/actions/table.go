package actions

import "github.com/localsnap/localsnap/api/internal/access"

// A row has the handler of an action, and the rules that apply to it.
type row struct {
	handle handler
	rights access.Rights
	tenant string  // the parameter that must name a manager's tenant; set exactly if rights has access.Managers
	audit  auditor // nil if the action leaves no note among the events
	probe  probe   // suppresses the note of a request without an effect; nil if audit or the command does that

	readOnly    bool // it changes nothing, although its name is not that of a query
	keyed       bool // it accepts an idempotency key, so it must call apply exactly once; see idempotency.go
	bearsRepeat bool // it needs neither a key nor a claim, like each frequent or anonymous action; see claim.go
	carriesNote bool // its command can record the note of audit; see withNote
	deposes     bool // it can end the leader's term, so a follower keeps waiting for the former leader's reply
	frequent    bool // it is a heartbeat, which is logged at debug level like a query
	secret      bool // its parameters contain a credential, and are not logged
	internal    bool // only the cluster's own processes call it, so the OpenAPI descriptions omit it
}

// table has all actions of the API, by name.
var table = map[string]row{
	"CreateDir":   {handle: createDir, rights: access.Owners, keyed: true},
	"ListFile":    {handle: listFile, rights: access.Owners | access.Readers},
	"ListLabeled": {handle: listLabeled, rights: access.Owners | access.Readers},
	"DeleteFile":  {handle: deleteFile, rights: access.Owners, keyed: true, audit: notes("%.400s was deleted", "File"), carriesNote: true},
	"Rename":      {handle: rename, rights: access.Owners, keyed: true},
	"RestoreFile": {handle: restoreFile, rights: access.Owners, keyed: true},

	"CreateFile":          {handle: createFile, rights: access.Owners, keyed: true},
	"Extend":              {handle: extend, rights: access.Owners, keyed: true},
	"Rescue":              {handle: rescue, rights: access.Owners, keyed: true, audit: notes("%.400s was opened for a rescue", "File"), probe: probeRescue},
	"LabelFile":           {handle: labelFile, rights: access.Owners, keyed: true},
	"SetPersistentVolume": {handle: setPersistentVolume, rights: access.Owners, keyed: true},
	"SetEncrypted":        {handle: setEncrypted, rights: access.Owners, keyed: true},
	"LowerLimit":          {handle: lowerLimit, rights: access.Owners, keyed: true},

	"CreateSnapshot":      {handle: createSnapshot, rights: access.Owners, keyed: true},
	"CreateSnapshots":     {handle: createSnapshots, rights: access.Owners, keyed: true},
	"DeleteSnapshot":      {handle: deleteSnapshot, rights: access.Owners, keyed: true, audit: notesDeletedSnapshot, carriesNote: true},
	"CancelSnapshot":      {handle: cancelSnapshot, rights: access.Owners, readOnly: true},
	"HoldSnapshot":        {handle: holdSnapshot, rights: access.Owners, keyed: true},
	"ReleaseSnapshot":     {handle: releaseSnapshot, rights: access.Owners, keyed: true},
	"SetSchedule":         {handle: setSchedule, rights: access.Owners, keyed: true},
	"RemoveSchedule":      {handle: removeSchedule, rights: access.Owners, keyed: true},
	"GetSchedules":        {handle: getSchedules, rights: access.Owners | access.Readers},
	"GetFileSnapshotInfo": {handle: getFileSnapshotInfo, rights: access.Owners | access.Readers},
	"GetFileSnapshotList": {handle: getFileSnapshotList, rights: access.Owners | access.Readers},
	"GetChangedRanges":    {handle: getChangedRanges, rights: access.Owners | access.Readers},

	"ShareSnapshot":   {handle: shareSnapshot, rights: access.Owners, keyed: true, audit: notesShare("was shared", "all users"), carriesNote: true},
	"UnshareSnapshot": {handle: unshareSnapshot, rights: access.Owners, keyed: true, audit: notesShare("is no longer shared", "any user"), carriesNote: true},
	"ListShares":      {handle: listShares, rights: access.Owners | access.Readers},

	"GroupFile":     {handle: groupFile, rights: access.Owners, keyed: true},
	"GetGroups":     {handle: getGroups, rights: access.Owners | access.Readers},
	"SnapshotGroup": {handle: snapshotGroup, rights: access.Owners, keyed: true},
	"RecoverGroup":  {handle: recoverGroup, rights: access.Owners, keyed: true, audit: notes("the group of %.400s was rolled back to snapshot %s", "File", "Name"), probe: probeRollback},

	"Clone":             {handle: clone, rights: access.Owners, keyed: true},
	"ResetClone":        {handle: resetClone, rights: access.Owners, keyed: true, audit: notes("%.400s was reset", "File"), carriesNote: true},
	"Flatten":           {handle: flatten, rights: access.Owners, keyed: true},
	"SetExpiry":         {handle: setExpiry, rights: access.Owners, keyed: true},
	"RemoveExpiry":      {handle: removeExpiry, rights: access.Owners, keyed: true},
	"Children":          {handle: children, rights: access.Owners | access.Readers},
	"GetCloneRefStatus": {handle: getCloneRefStatus, rights: access.Owners | access.Readers},
	"GetFamily":         {handle: getFamily, rights: access.Owners | access.Readers},
	"Recover":           {handle: recoverVolume, rights: access.Owners, keyed: true, audit: notesRollback, probe: probeRollback},
	"CheckRecover":      {handle: checkRecover, rights: access.Owners},

	"EnableImages":     {handle: enableImages, rights: access.Owners, keyed: true, audit: notes("%.400s became an image volume", "File"), probe: probeImages},
	"DisableImages":    {handle: disableImages, rights: access.Owners, keyed: true, audit: notes("%.400s is no longer an image volume", "File"), probe: probeImages},
	"ConfirmImage":     {handle: confirmImage, rights: access.Owners, keyed: true, audit: notes("an image of %.400s was confirmed", "File"), probe: probeImages},
	"ListImageVolumes": {handle: listImageVolumes, rights: access.Owners | access.Readers},
	"BeginDraft":       {handle: beginDraft, rights: access.Owners, keyed: true},
	"SaveDraft":        {handle: saveDraft, rights: access.Owners, keyed: true},
	"RenewReservation": {handle: renewReservation, rights: access.Owners, bearsRepeat: true},

	"GetCloneTasks":    {handle: getCloneTasks, rights: access.Owners | access.Readers},
	"GetCloneTaskList": {handle: getCloneTaskList, rights: access.Owners | access.Readers},
	"CleanCloneTask":   {handle: cleanCloneTask, rights: access.Owners, keyed: true},

	"CreateReservation": {handle: createReservation, rights: access.Owners, keyed: true},
	"DeleteReservation": {handle: deleteReservation, rights: access.Owners, keyed: true, audit: notesDeletedReservation},
	"PairReservation":   {handle: pairReservation, rights: access.Owners, keyed: true},
	"TakeOver":          {handle: takeOver, rights: access.Owners, keyed: true, audit: notesTakeOver, probe: probeTakeOver},
	"GetReservations":   {handle: getReservations, rights: access.Owners | access.Readers},
	"MarkFile":          {handle: markFile, rights: access.Owners, keyed: true},

	"RecordBackup":  {handle: recordBackup, rights: access.Owners, keyed: true},
	"ExpectBackup":  {handle: expectBackup, rights: access.Owners, keyed: true},
	"GetDeletions":  {handle: getDeletions, rights: access.Owners | access.Readers},
	"CreateStandby": {handle: createStandby, rights: access.Owners, keyed: true},
	"BeginUpdate":   {handle: beginUpdate, rights: access.Owners, keyed: true},
	"CommitUpdate":  {handle: commitUpdate, rights: access.Owners, keyed: true},
	"CommitStaged":  {handle: commitStaged, rights: access.Owners, keyed: true},

	"SetSourceDeleted": {handle: setSourceDeleted, rights: access.Owners, keyed: true},
	"ActivateStandby":  {handle: activateStandby, rights: access.Owners, keyed: true},
	"PlanCopy":         {handle: planCopy, rights: access.Owners, bearsRepeat: true},
	"GrantCopy":        {handle: grantCopy, rights: access.Owners, bearsRepeat: true},

	"GetCaller": {handle: getCaller, rights: access.AnyUser | access.Readers},
	"GetQuota":  {handle: getQuota, rights: access.Owners | access.Readers},
	"GetSpace":  {handle: getSpace, rights: access.Owners | access.Readers},
	"ListPools": {handle: listPools, rights: access.AnyUser | access.Readers},

	"GetAttachments": {handle: getAttachments, rights: access.Owners | access.Readers},
	"GetHistory":     {handle: getHistory, rights: access.Owners | access.Readers},
	"GetRanking":     {handle: getRanking, rights: access.Owners | access.Readers},

	// A session leaves only the note of CreateLogin. Two more would displace the notes about changes.
	"RedeemLogin":         {handle: redeemLogin, rights: access.Anonymous},
	"Logout":              {handle: logout, rights: access.AnyUser | access.Readers},
	"RecordBackupFailure": {handle: recordBackupFailure, rights: access.Owners},

	"ListChunkservers":  {handle: listChunkservers, rights: access.Admins | access.Readers},
	"DrainChunkserver":  {handle: drainChunkserver, rights: access.Admins},
	"RemoveChunkserver": {handle: removeChunkserver, rights: access.Admins, audit: notes("chunkserver %s was removed", "ID"), probe: probeChunkservers},
	"LimitRebuild":      {handle: limitRebuild, rights: access.Admins},
	"AcceptLoss":        {handle: acceptLoss, rights: access.Admins},
	"DiscardLastCopies": {handle: discardLastCopies, rights: access.Admins},
	"ListCopysets":      {handle: listCopysets, rights: access.Admins | access.Readers},
	"ListAttachments":   {handle: listAttachments, rights: access.Admins | access.Readers},
	"GetBackup":         {handle: getBackup, rights: access.Admins},
	"GetBackupPart":     {handle: getBackupPart, rights: access.Admins},

	"CreatePool":      {handle: createPool, rights: access.Admins},
	"SetPool":         {handle: setPool, rights: access.Admins},
	"DeletePool":      {handle: deletePool, rights: access.Admins, audit: notes("pool %s was deleted", "Name"), probe: probePools},
	"DiscardCopysets": {handle: discardCopysets, rights: access.Admins, audit: notes("unknown copysets were discarded"), probe: probePools},

	"QueueMove":     {handle: queueMove, rights: access.Admins},
	"GetMove":       {handle: getMove, rights: access.Admins | access.Readers},
	"StopMove":      {handle: stopMove, rights: access.Admins},
	"ClaimMove":     {handle: claimMove, rights: access.Admins, internal: true},
	"BeginMove":     {handle: beginMove, rights: access.Admins, internal: true},
	"SnapshotMove":  {handle: snapshotMove, rights: access.Admins, internal: true},
	"AdvanceMove":   {handle: advanceMove, rights: access.Admins, internal: true},
	"GetMoveRanges": {handle: getMoveRanges, rights: access.Admins, internal: true},
	"RenewMove":     {handle: renewMove, rights: access.Admins, frequent: true, internal: true},
	"PauseMove":     {handle: pauseMove, rights: access.Admins, frequent: true, internal: true},
	"SwapMove":      {handle: swapMove, rights: access.Admins, internal: true},
	"CancelMove":    {handle: cancelMove, rights: access.Admins},
	"AdoptMove":     {handle: adoptMove, rights: access.Admins},

	"CreateToken": {handle: createToken, rights: access.Managers, tenant: "For", audit: notesNewToken, probe: probeToken},
	"RevokeToken": {handle: revokeToken, rights: access.AnyManager, keyed: true, audit: notesRevokedToken, probe: probeRevokedToken},
	"ListTokens":  {handle: listTokens, rights: access.AnyManager | access.Readers},
	"CreateLogin": {handle: createLogin, rights: access.Admins, audit: notes("login link %.16s was created for %s", "Hash", "For"), probe: probeToken},

	"ListRestoredAccess":   {handle: listRestoredAccess, rights: access.Admins | access.Readers},
	"AcceptRestoredAccess": {handle: acceptRestoredAccess, rights: access.Admins, keyed: true, audit: notes("the restore of the metadata was accepted"), probe: probeSuspension},

	"ListUsers":        {handle: listUsers, rights: access.AnyManager | access.Readers},
	"CheckDisableUser": {handle: checkDisableUser, rights: access.Admins | access.Readers},
	"DisableUser":      {handle: disableUser, rights: access.Admins, keyed: true, audit: notes("user %s was disabled", "For"), carriesNote: true},
	"CheckDeleteUser":  {handle: checkDeleteUser, rights: access.Managers | access.Readers, tenant: "For"},
	"DeleteUser":       {handle: deleteUser, rights: access.Managers, tenant: "For", keyed: true, audit: notes("user %s was deleted", "For"), carriesNote: true},
	"EnableUser":       {handle: enableUser, rights: access.Admins, keyed: true, audit: notes("user %s was enabled", "For"), carriesNote: true},

	"ProtectFile":   {handle: protectFile, rights: access.Admins, keyed: true, audit: notes("%.400s was protected", "File"), carriesNote: true},
	"UnprotectFile": {handle: unprotectFile, rights: access.Admins, keyed: true, audit: notes("%.400s is no longer protected", "File"), carriesNote: true},

	"ListEvents":      {handle: listEvents, rights: access.Admins | access.Readers},
	"SetWebhook":      {handle: setWebhook, rights: access.Admins, secret: true},
	"RemoveWebhook":   {handle: removeWebhook, rights: access.Admins, audit: notes("the webhook was removed"), probe: probeNotifications},
	"GetWebhook":      {handle: getWebhook, rights: access.Admins},
	"SetHeartbeat":    {handle: setHeartbeat, rights: access.Admins, secret: true},
	"RemoveHeartbeat": {handle: removeHeartbeat, rights: access.Admins, audit: notes("the heartbeat was removed"), probe: probeNotifications},
	"GetWatch":        {handle: getWatch, rights: access.Admins | access.Readers},

	"GetHistoryFrames": {handle: getHistoryFrames, rights: access.Admins | access.Readers, internal: true},

	"ListNodes":      {handle: listNodes, rights: access.Admins | access.Readers | access.Nodes},
	"RemoveDrive":    {handle: removeDrive, rights: access.Admins | access.Nodes, audit: notes("the removal of drive %s began", "Name"), probe: probeRemovals},
	"CheckAdopt":     {handle: checkAdopt, rights: access.Admins | access.Nodes},
	"CheckJournal":   {handle: checkJournal, rights: access.Admins | access.Nodes},
	"CheckErase":     {handle: checkErase, rights: access.Admins | access.Nodes},
	"RetireNode":     {handle: retireNode, rights: access.Admins, audit: notes("the retirement of node %s began", "Name"), probe: probeRemovals},
	"MaintainNode":   {handle: maintainNode, rights: access.Admins},
	"RestartCluster": {handle: restartCluster, rights: access.Admins},

	"SetAddress":    {handle: setAddress, rights: access.Admins, audit: notes("the cluster's address was set to %s", "Address"), probe: probeAddress},
	"RemoveAddress": {handle: removeAddress, rights: access.Admins, audit: notes("the cluster's address was removed"), probe: probeAddress},
	"AllowClient":   {handle: allowClient, rights: access.Admins, audit: notes("the plain port was opened to %s, as user %s", "Client", "For"), probe: probeAddress},
	"DenyClient":    {handle: denyClient, rights: access.Admins, audit: notes("the plain port was closed to %s", "Client"), probe: probeAddress},

	"CreateJoinToken": {handle: createJoinToken, rights: access.Admins, audit: notes("a join token was created for node %s", "Name"), probe: probeMachines},
	"ListMachines":    {handle: listMachines, rights: access.Admins | access.Readers},
	"RevokeMachine":   {handle: revokeMachine, rights: access.Admins, audit: notes("the certificate of node %s was revoked", "Name"), probe: probeMachines},

	"LimitFile":  {handle: limitFile, rights: access.Managers, tenant: "User", keyed: true},
	"SetQuota":   {handle: setQuota, rights: access.Managers, tenant: "For"},
	"ListQuotas": {handle: listQuotas, rights: access.AnyManager | access.Readers},

	"ListTenantVolumes": {handle: listTenantVolumes, rights: access.Managers | access.Readers, tenant: "ForUsers"},

	"ListCrowdedImageVolumes": {handle: listCrowdedImageVolumes, rights: access.Admins | access.Readers},

	"ChangeOwner":        {handle: changeOwner, rights: access.Admins, keyed: true, audit: notes("%.400s was given to %s", "File", "Owner"), probe: probeOwner},
	"ListOverdueClones":  {handle: listOverdueClones, rights: access.Admins | access.Readers},
	"ListFreedNames":     {handle: listFreedNames, rights: access.Admins | access.Readers},
	"ListOverdueBackups": {handle: listOverdueBackups, rights: access.Admins | access.Readers},

	"SetBackupJob":    {handle: setBackupJob, rights: access.Admins, audit: notes("backup job %s was created or changed", "Name"), probe: probeBackupJob},
	"ListBackupJobs":  {handle: listBackupJobs, rights: access.Admins | access.Readers},
	"PauseBackupJob":  {handle: pauseBackupJob, rights: access.Admins},
	"ResumeBackupJob": {handle: resumeBackupJob, rights: access.Admins},
	"RemoveBackupJob": {handle: removeBackupJob, rights: access.Admins, audit: notes("backup job %s was removed", "Name"), probe: probeBackupJob},
	"RunBackupJob":    {handle: runBackupJob, rights: access.Admins},
	"FindBackups":     {handle: findBackups, rights: access.Admins},
	"RestoreBackup":   {handle: restoreBackup, rights: access.Admins},
	"ListBackupRuns":  {handle: listBackupRuns, rights: access.Admins | access.Readers},
	"ReportRunner":    {handle: reportRunner, rights: access.Admins, frequent: true, internal: true},
	"ClaimBackupRun":  {handle: claimBackupRun, rights: access.Admins, internal: true},
	"UpdateBackupRun": {handle: updateBackupRun, rights: access.Admins, frequent: true, internal: true},

	"SetCluster":         {handle: setCluster, rights: access.Admins, audit: notes("the cluster's settings were changed"), probe: probeSettings},
	"GetCluster":         {handle: getCluster, rights: access.Admins | access.Readers},
	"ListServers":        {handle: listServers, rights: access.Admins | access.Readers},
	"JoinServer":         {handle: joinServer, rights: access.Admins, audit: notes("server %s has joined", "ID"), probe: probeMember},
	"RemoveServer":       {handle: removeServer, rights: access.Admins, deposes: true, audit: notes("server %s was removed", "ID"), probe: probeMember},
	"TransferLeadership": {handle: transferLeadership, rights: access.Admins, deposes: true},
}
