package warning

import "github.com/localsnap/localsnap/internal/phrase"

// The comment of each entry says why the result is still what the caller has asked for. If you cannot write such a
// reason for a new warning, refuse the request.

// The form of a request. Only the Curve form has these, because /api/ refuses such requests.
const (
	// Curve's contract ignores unknown names, and lets one form of an action override the other. A query changes nothing.
	// Curve's changes refuse our own words, and all other changes refuse each unknown name, so no guard is lost.
	IgnoredParameters template = "ignored parameters: %s"

	// Curve's contract says that the last value counts, so its clients mean that one.
	RepeatedParameters template = "only the last value is used for: %s"

	// Curve's contract reads only the query, so its clients put nothing that counts into a body. All other changes refuse one.
	IgnoredBody template = "ignored body: this path reads only the query, so send a form or JSON to /api/ACTION"

	// The query has form encoding, or its route defines "+" as a space. The server follows that rule.
	PlusAsSpace template = "ambiguous + was read as a space (send %%2B for a plus sign) in: %s"

	// Curve's clients send raw queries, in which the contract defines "+" as a plus sign.
	PlusAsPlus template = "ambiguous + was read as a plus sign (send %%20 for a space) in: %s"
)

// Repeated requests.
const (
	// Curve's clients retry without a key. Within a minute, an equal request counts as such a retry, and gets the object
	// of its first attempt. A later request, or one with a new key, fails.
	RetriedCreation template = "%s already exists: it was created at %s, and %s, so its content may differ from that of a new one"

	// The clone has all that the request asks for. It is larger, has a label that the request does not mention, or keeps
	// the time of expiry of the first attempt. From format 18 on, a clone that lacks a requested setting is refused.
	KeptSettings template = "%s already exists and keeps its settings: it %s"

	// No request gets this text. It is the wording of KeptSettings in logs from before format 13, whose digests cover it.
	UnchangedClone template = "%s already exists and was not changed: it %s"
)

// Disposable clones.
const (
	// The request has treated the clone as a lasting volume, and has taken full effect. The clone's expiry now spares it
	// while it is in use, which loses nothing.
	Adopted template = "%s" + phrase.Adopted

	// As for Adopted. The owner has set the expiry, and the request has not asked to remove it.
	AdoptedButExpires template = "%s" + phrase.Adopted + ", but still has its expiry time: to keep it, use localsnap clone expire --never"
)

// Protection. In each case, the protection is recorded as asked.
const (
	// A standby volume must take its source's updates, and accepts no other writer until its activation.
	ProtectionPending template = "%s is a standby volume, so its protection begins at its activation"

	// Protection prevents deletions and rollbacks. Snapshots are a separate setting, which the request does not name.
	ProtectedWithoutSchedule template = "%s has no schedule, so its owner can still overwrite all its data: add one with localsnap schedule set"

	// The schedule is protected as it is. The request does not ask for another retention.
	ProtectedBriefly template = "%s keeps its scheduled snapshots for at most a day: keep more with localsnap schedule set"

	// The request names one volume, and that one is protected.
	UnprotectedMembers template = "%s is in a group with unprotected volumes: %s"
)

// Names of users. The cluster has no list of users, because a certificate can name any.
const (
	// The request has taken effect for exactly that name, which a user with only a certificate may have. A pattern is refused.
	UnknownUsers template = "%s %s no token, quota, volume or directory, so check the spelling with localsnap user list"

	// Such a name is valid, and the request has taken effect for it. An unshare is refused if a part of the name is a guest.
	NameLikeList template = "a comma or a space is part of the user's name in %s, so give each user as an element of its own"

	// The named users have no access, as asked, and a retry must succeed. A name that evidently means a guest is refused.
	NoGuest template = "it was not shared with %s"

	// As for NoGuest. The request does not name the remaining guests.
	OtherGuestsRemain template = "it was not shared with %s, and is still shared with %s"
)

// Images. In each case, the named image or share is gone as asked.
const (
	// The volume is an ordinary one, as asked. It had no saved content that it could lose.
	NoImage template = "%s had no image, so it has no saved content"

	// The volume keeps the content, and only the owner can say whether that is intact.
	LastImageInDoubt template = "it was the last image, and the metadata was restored, so the volume awaits localsnap image confirm again"

	// Jobs must not get a deleted image. Its content stays in the volume, so the caller can still keep it.
	LastImageKept template = "it was the last image, so jobs and backups find no content, and the next draft erases the volume: to keep the content, %s"

	// The caller has deleted the only saved content. The running job has a draft of its own.
	LastImageInUse template = "it was the last image, and a job is using the volume, so the volume is empty unless that job saves"

	// The caller has deleted the only saved content, which it had not confirmed as intact.
	LastImageUnconfirmed template = "it was the last image, and was not confirmed, so the volume does not keep its content"

	// No new job gets the image. The draft is another object, and a deletion ends no job.
	DraftOfDeletedImage template = "a running job has begun from it and can still save, unless you run localsnap reservation delete disk:%s"

	// The owner has shared the older image with those guests. Later saves get only the guests of the deleted one.
	GuestsOfOlderImage template = "the older image %s is also shared with %s, but later saves are not: to include a guest again, name it in localsnap snapshot share %s"

	// No request gets this text. It arises only when a server replays a log from before format 17, whose effects cannot change.
	GuestsOfOlderImageReturn template = "the next save takes its guests from an older image, so it is also shared with %s, " +
		"unless you give it --with or run localsnap snapshot unshare on that image"

	// The guests have lost the image, and get no later ones. The request does not ask to withdraw it from the owner's jobs.
	UnsharedNewestImage template = "it is the newest image, so later saves are no longer shared with %s, and still build on its content: " +
		"to withdraw a bad image, run localsnap snapshot delete --deferred %s"
)

// Tokens and the plain port.
const (
	// The administrator has asked for all users that match the pattern.
	ExistingTenants template = "the token also acts for %s: %s"

	// The lifetime in a request is an upper bound, because no secret may outlive its creator's. The token grants nothing
	// beyond the request, and its holder gets a clear refusal once it has expired.
	ShortenedExpiry template = "the new token expires with your own, at %s"

	// The named token is revoked. A rotation must leave the tenants' tokens valid, and WithIssued asks for more. The
	// command exits with 1 unless its caller has decided.
	IssuedTokensRemain template = "the tokens that it has issued were not revoked (%s): %s. After a theft, run localsnap token revoke %s --with-issued"

	// The named secret is revoked, which is all that a leak needs. The client's entry is another object. The command and the
	// web UI end with an error.
	PlainTokenReturns template = "that secret is revoked, but its node creates another token for %s at the plain port: to lock that client out, run localsnap cluster address deny %s"

	// The named entry is removed. The wider one gives the client the same user and no more rights; otherwise the request fails.
	WiderEntryRemains template = "%s stays admitted by the entry %s"

	// The named entry is removed. An administrator has allowed the narrower ones separately.
	NarrowerEntriesRemain template = "within %s, the port still admits %s"
)
