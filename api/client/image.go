package client

import "context"

// ImageVolume is the state of a volume that keeps its content in its snapshots, the images. One job at a time changes
// it, through a draft.
type ImageVolume struct {
	Newest   string       `json:",omitempty"` // the name of the image that a job gets; empty if there is none
	Draft    *Reservation `json:",omitempty"` // the reservation of the current draft; nil if there is none
	Doubtful bool         `json:",omitempty"` // the metadata was restored; see Client.ConfirmImage

	// In microseconds since the epoch, or 0.
	LastSave     uint64 `json:",omitempty"` // when the newest image was made
	LastUse      uint64 `json:",omitempty"` // when a clone or a draft last began from an image
	DraftExpires uint64 `json:",omitempty"` // when Draft ends, unless its job renews it

	Kept bool `json:",omitempty"` // the last image was deleted, and the volume has its content until the next draft
	Keep int  `json:",omitempty"` // the number of saved images that a save keeps by default; 0 until a save has set it
}

// EnableImages makes an idle volume an image volume. The reply has its first image, unless it already was one.
func (c *Client) EnableImages(ctx context.Context, r EnableImagesRequest) (SnapshotsReply, error) {
	return get[SnapshotsReply](ctx, c, "EnableImages", r)
}

// EnableImagesRequest is the request of [Client.EnableImages].
type EnableImagesRequest struct {
	User string
	File string
	Name string // of the first image; by default a timestamp

	AtActivation bool `query:"omitzero"` // convert a standby volume when it is activated
}

// DisableImages makes an image volume an ordinary one, with the content of its newest image.
func (c *Client) DisableImages(ctx context.Context, r DisableImagesRequest) error {
	return c.do(ctx, "DisableImages", r, new(Reply))
}

// DisableImagesRequest is the request of [Client.DisableImages].
type DisableImagesRequest struct {
	User string
	File string
}

// BeginDraft resets an image volume to an image, and reserves it for one job. [Client.SaveDraft] keeps the job's
// writes. [Client.DeleteReservation] discards them, as does the draft's expiry.
func (c *Client) BeginDraft(ctx context.Context, r BeginDraftRequest) (Reservation, error) {
	reply, err := get[ReservationReply](ctx, c, "BeginDraft", r)
	return reply.Reservation, err
}

// BeginDraftRequest is the request of [Client.BeginDraft].
type BeginDraftRequest struct {
	User  string
	File  string
	Name  string // of the image; by default the newest
	Fresh bool   // begin without content

	// Bytes is the least size of the draft. With it, the request creates a missing volume in Poolset.
	Bytes   uint64 `query:"omitzero"`
	Poolset string

	// These are as in CreateReservationRequest.
	Machine string
	Device  string
	Purpose string

	ExpiresIn uint64 // seconds; see Client.RenewReservation

	// LocalWrites declares that the job keeps its writes on its runner until it saves. The save then needs
	// SaveDraftRequest.Uploaded.
	LocalWrites bool `query:"omitzero" since:"14"`

	// These apply to the save.
	Keep int      `query:"omitzero"` // the number of saved images to keep; by default the volume's ImageVolume.Keep
	With []string // the guests of the new image; by default those of the previous one
}

// SaveDraft makes a draft's content the newest image, and ends the draft. The reply has that image. The caller must
// have flushed the disk. The request fails with [FileNotExist] if the draft has ended.
func (c *Client) SaveDraft(ctx context.Context, r SaveDraftRequest) (SnapshotsReply, error) {
	return get[SnapshotsReply](ctx, c, "SaveDraft", r)
}

// SaveDraftRequest is the request of [Client.SaveDraft].
type SaveDraftRequest struct {
	User string
	UUID string // of the draft's reservation

	// Uploaded declares that the job has written and flushed all of its local writes. A draft with LocalWrites needs it.
	Uploaded bool `query:"omitzero"`

	// Untrimmed declares that the draft may have the content of deleted files. The save then fails if the image would have guests.
	Untrimmed bool `query:"omitzero" since:"18"`
}

// RenewReservation postpones the expiry of a draft, or of the disposable clone that a reservation is for. It fails
// with [FileNotExist] once the reservation has ended.
func (c *Client) RenewReservation(ctx context.Context, r RenewReservationRequest) error {
	return c.do(ctx, "RenewReservation", r, new(Reply))
}

// RenewReservationRequest is the request of [Client.RenewReservation].
type RenewReservationRequest struct {
	User      string
	UUID      string
	ExpiresIn uint64 // seconds from now
}

// ConfirmImage declares that an image, or the current content, is intact after a restore of the metadata. The reply
// has the confirmed image.
func (c *Client) ConfirmImage(ctx context.Context, r ConfirmImageRequest) (SnapshotsReply, error) {
	return get[SnapshotsReply](ctx, c, "ConfirmImage", r)
}

// ConfirmImageRequest is the request of [Client.ConfirmImage]. It needs exactly one of Name and Current.
type ConfirmImageRequest struct {
	User    string
	File    string
	Name    string
	Current bool // make the current content a new image
}

// ListImageVolumes returns a page of a user's image volumes, sorted by path. The user root sees all.
func (c *Client) ListImageVolumes(ctx context.Context, r ImageVolumesRequest) (ImageVolumesReply, error) {
	return get[ImageVolumesReply](ctx, c, "ListImageVolumes", r)
}

// ImageVolumesRequest is the request of [Client.ListImageVolumes].
type ImageVolumesRequest struct {
	User     string
	Doubtful bool // only those that await a confirmation
	Page
}

// ImageVolumesReply is the reply of [Client.ListImageVolumes].
type ImageVolumesReply struct {
	Reply
	TotalCount int        // length of the whole list, regardless of Limit and Offset
	FileInfos  []FileInfo // the requested page of the image volumes
}

// ListCrowdedImageVolumes returns a page of the image volumes whose saves will stop at the limit of snapshots, because
// clones keep their deleted images. Only administrators may call it.
func (c *Client) ListCrowdedImageVolumes(ctx context.Context, r CrowdedImageVolumesRequest) (CrowdedImageVolumesReply, error) {
	return get[CrowdedImageVolumesReply](ctx, c, "ListCrowdedImageVolumes", r)
}

// CrowdedImageVolumesRequest is the request of [Client.ListCrowdedImageVolumes].
type CrowdedImageVolumesRequest struct{ Page }

// CrowdedImageVolumesReply is the reply of [Client.ListCrowdedImageVolumes].
type CrowdedImageVolumesReply struct {
	Reply
	TotalCount int                  // length of the whole list, regardless of Limit and Offset
	Volumes    []CrowdedImageVolume // the image volumes whose saves will stop at the limit of snapshots
}

// CrowdedImageVolume is an element of [CrowdedImageVolumesReply].
type CrowdedImageVolume struct {
	File      string   // path of the volume
	User      string   // owner of the volume
	Limit     int      // the number of snapshots at which saves stop
	Snapshots int      // those that count toward the limit
	Deleted   int      // those of them that remain only for clones
	Clones    int      // the clones of the deleted images, including those in /RecycleBin
	Oldest    []string `json:",omitempty"` // the paths of a few clones of the oldest deleted images
}
