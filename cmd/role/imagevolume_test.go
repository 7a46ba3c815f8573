package role

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// draft begins a draft of /v, and writes to some places. The model's head follows it.
func (m *moving) draft(request client.BeginDraftRequest, places ...uint64) {
	m.t.Helper()
	m.closeDisk()
	request.User, request.File, request.Machine, request.Device, request.ExpiresIn = "ann", "/v", "m1", "d", 3600
	var draft client.Reservation
	m.must(m.whenFree(func() (err error) { draft, err = m.users.BeginDraft(m.ctx, request); return err }), "begin a draft")

	v := m.volumes["/v"]
	clear(v.head)
	maps.Copy(v.head, v.snapshots[draft.Base])
	m.store(places...) // it finds the draft by its machine and device
}

// save saves the draft while its disk is still open, and returns the image's name.
func (m *moving) save() string {
	m.t.Helper()
	saved, err := m.users.SaveDraft(m.ctx, client.SaveDraftRequest{User: "ann", UUID: m.reservation.UUID})
	m.must(err, "save the draft")

	name, v := saved.Snapshots[0].Name, m.volumes["/v"]
	v.snapshots[name] = maps.Clone(v.head)
	return name
}

// enableImages converts /v, whose first image gets the name "first".
func (m *moving) enableImages() {
	v := m.volumes["/v"]
	m.unreserve()
	m.must(m.whenFree(func() error {
		_, err := m.users.EnableImages(m.ctx, client.EnableImagesRequest{User: "ann", File: "/v", Name: "first"})
		return err
	}), "convert /v")
	v.snapshots["first"] = maps.Clone(v.head)
}

// The chunkservers' data of each image stays right through failed jobs, a fresh start, purges and a move.
func TestImagesKeepTheirContent(t *testing.T) {
	movingTest(t, func(t *testing.T, m *moving) {
		v := m.volumes["/v"]
		m.enableImages()

		var newest string
		for i := range 6 {
			m.draft(client.BeginDraftRequest{}, m.places[:8]...)
			m.must(m.users.DeleteReservation(m.ctx, client.DeleteReservationRequest{User: "ann", UUID: m.reservation.UUID}), "discard a draft")

			m.draft(client.BeginDraftRequest{Fresh: i == 2, Keep: 1}, m.places[i], m.places[i+1])
			delete(v.snapshots, newest)
			newest = m.save()
			m.await(fmt.Sprint("the purges of generation ", i), m.idle)
		}

		m.draft(client.BeginDraftRequest{}, m.places[:8]...)
		m.unreserve()
		m.await("the fence", func() bool { return m.run(m.ctx, "fast") == nil })
		m.must(m.users.DisableImages(m.ctx, client.DisableImagesRequest{User: "ann", File: "/v"}), "convert /v back")

		v.head = maps.Clone(v.snapshots[newest])
		m.await("the purges", m.idle)
		m.verify()
	})
}

func TestDeletedLastImageSurvivesAMove(t *testing.T) {
	movingTest(t, func(t *testing.T, m *moving) {
		v := m.volumes["/v"]
		m.enableImages()
		m.draft(client.BeginDraftRequest{}, m.places[:8]...)
		m.unreserve()

		v.head = v.snapshots["first"]
		delete(v.snapshots, "first")
		for _, name := range append(slices.Sorted(maps.Keys(v.snapshots)), "first") {
			m.must(m.users.DeleteSnapshot(m.ctx, client.DeleteSnapshotRequest{User: "ann", File: "/v", Name: name}), "delete an image")
		}
		clear(v.snapshots)
		m.await("the purges", m.idle)

		m.runUntil("write", 1)
		m.move("fast")
		m.must(m.users.DisableImages(m.ctx, client.DisableImagesRequest{User: "ann", File: "/v"}), "convert /v back")
		m.await("the purges", m.idle)
		m.verify()
	})
}
