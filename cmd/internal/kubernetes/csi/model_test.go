package csi

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/volumeio"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var modelSteps = flag.Int("model-steps", 300, "the number of random steps of TestModel")

const (
	modelBlock  = 4096
	modelClaims = 12 // the most claims at a time
	modelSize   = 4  // the most GiB of a claim
)

// content is the expected data of a claim or snapshot.
type content struct {
	size   int64            // GiB
	blocks map[int64]string // the text at the beginning of each written block, by offset
}

func (c content) clone() content { return content{c.size, maps.Clone(c.blocks)} }

// offsets returns the blocks that the model uses: two in one chunk and one in another, for each GiB.
func (c content) offsets() (offsets []int64) {
	for start := int64(0); start < c.size*gib; start += gib {
		offsets = append(offsets, start, start+modelBlock, start+gib-modelBlock)
	}
	return offsets
}

// A modelClaim is a claim, with the request that has created it.
type modelClaim struct {
	content
	create func(provisioner) error
	lazy   bool // it is a clone that must stay unflattened
}

// A model makes random calls to the driver, and keeps a ledger of their expected results.
type model struct {
	provisioner
	random    *rand.Rand
	claims    map[string]*modelClaim
	snapshots map[string]content  // by VOLUME@NAME, including those of groups
	groups    map[string][]string // the volumes of each group
	names     int
	counts    map[string]int
}

// TestModel checks that each claim keeps its own bytes, in whichever order its relatives are created and deleted.
func TestModel(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m := &model{
		provisioner: newProvisioner(t, clusterWithHooks(t), "k8s"), random: testseed.Rand(t, 0),
		claims: make(map[string]*modelClaim), snapshots: make(map[string]content), groups: make(map[string][]string), counts: make(map[string]int),
	}
	steps := []func(){
		m.createClaim, m.createClaim, m.createClaim, m.writeClaim, m.writeClaim, m.writeClaim, m.growClaim, m.repeatCreation,
		m.snapshotClaim, m.snapshotGroup, m.deleteClaim, m.deleteClaim, m.deleteSingle, m.deleteSomeGroup, m.purge,
	}

	for step := range *modelSteps {
		if len(m.claims) == 0 {
			m.createClaim()
		}
		steps[m.random.IntN(len(steps))]()

		m.wantListed(slices.Concat(sortedKeys(m.claims), sortedKeys(m.snapshots))...)
		if step%20 == 0 {
			m.verifyAll()
		}
	}

	m.verifyAll()
	if m.usedBytes() == 0 {
		t.Error("the drives report no data before the deletions")
	}
	m.deleteAll()
	t.Logf("%d steps: %v", *modelSteps, m.counts)
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func (m *model) pick(names []string) string { return names[m.random.IntN(len(names))] }

func (m *model) newName(prefix string) string {
	m.names++
	return fmt.Sprint(prefix, m.names)
}

// call makes a call as Kubernetes does: until it succeeds, and sometimes once more. It may kill the driver meanwhile.
func (m *model) call(kind string, do func(provisioner) error) {
	m.counts[kind]++
	for m.random.IntN(2) == 0 && m.killAfter(1+m.random.IntN(8), do) {
		m.counts["kills"]++
	}

	m.must(do(m.provisioner))
	if m.random.IntN(4) == 0 {
		m.counts["repeats"]++
		m.must(do(m.provisioner))
	}
}

func (m *model) createClaim() {
	if len(m.claims) >= modelClaims {
		return
	}

	kind, source, from := "empty claims", "", content{1, make(map[int64]string)}
	switch choice := m.random.IntN(8); {
	case choice < 4 && len(m.snapshots) > 0:
		kind, source = "clones of snapshots", m.pick(sortedKeys(m.snapshots))
		from = m.snapshots[source].clone()
	case choice < 7 && len(m.claims) > 0:
		kind, source = "clones of claims", m.pick(sortedKeys(m.claims))
		from = m.claims[source].clone()
	}

	name, lazy := m.newName("claim"), m.random.IntN(3) > 0
	size := min(from.size+m.random.Int64N(2), modelSize)
	claim := &modelClaim{content: content{size, from.blocks}, lazy: lazy && source != "", create: func(p provisioner) error {
		return p.with("lazy", strconv.FormatBool(lazy)).create(name, size, source)
	}}
	if claim.lazy {
		kind = "lazy " + kind
	}

	m.call(kind, claim.create)
	m.claims[name] = claim
	m.verify(name)
}

// repeatCreation repeats the request of a claim whose source may have been written, grown or deleted since.
func (m *model) repeatCreation() {
	name := m.pick(sortedKeys(m.claims))
	m.call("late repeats", m.claims[name].create)
	m.verify(name)
}

func (m *model) writeClaim() {
	name := m.pick(sortedKeys(m.claims))
	claim := m.claims[name]
	offsets := claim.offsets()
	offset, text := offsets[m.random.IntN(len(offsets))], m.newName("write")

	v, err := volumeio.Open(m.Context(), m.api, volumeio.Options{User: m.user, File: m.id(name)})
	m.must(err)
	_, err = v.WriteAt(blockWith(text), offset)
	m.must(err, v.Close())
	claim.blocks[offset] = text
	m.counts["writes"]++
}

func blockWith(text string) []byte {
	block := make([]byte, modelBlock)
	copy(block, text)
	return block
}

func (m *model) growClaim() {
	name := m.pick(sortedKeys(m.claims))
	claim := m.claims[name]
	if claim.size == modelSize {
		return
	}

	if !claim.lazy {
		m.waitFlattened(name)
	}
	claim.size++
	m.call("expansions", func(p provisioner) error { return p.expand(name, claim.size) })
}

func (m *model) snapshotClaim() {
	volume, name := m.pick(sortedKeys(m.claims)), m.newName("snapshot")
	m.call("snapshots", func(p provisioner) error { return p.takeSnapshot(volume, name) })
	m.snapshots[volume+"@"+name] = m.claims[volume].clone()
}

func (m *model) snapshotGroup() {
	name, claims := m.newName("group"), sortedKeys(m.claims)
	volumes := slices.Compact([]string{m.pick(claims), m.pick(claims)})
	m.call("groups", func(p provisioner) error { return p.takeGroup(name, volumes...) })

	m.groups[name] = volumes
	for _, volume := range volumes {
		m.snapshots[volume+"@"+groupPrefix+name] = m.claims[volume].clone()
	}
}

func (m *model) deleteClaim() {
	if len(m.claims) == 0 {
		return
	}

	name := m.pick(sortedKeys(m.claims))
	m.verify(name)
	m.call("deleted claims", func(p provisioner) error { return p.delete(name) })
	delete(m.claims, name)
}

// deleteSingle deletes a snapshot that is in no group.
func (m *model) deleteSingle() {
	singles := slices.DeleteFunc(sortedKeys(m.snapshots), func(id string) bool { return strings.Contains(id, groupPrefix) })
	if len(singles) == 0 {
		return
	}

	id := m.pick(singles)
	m.call("deleted snapshots", func(p provisioner) error { return p.delete(id) })
	delete(m.snapshots, id)
	m.want(codes.NotFound, m.lazy().create("late", modelSize, id))
}

func (m *model) deleteSomeGroup() {
	if len(m.groups) == 0 {
		return
	}

	name := m.pick(sortedKeys(m.groups))
	m.call("deleted groups", func(p provisioner) error { return p.deleteGroup(name, m.groups[name]...) })
	for _, volume := range m.groups[name] {
		delete(m.snapshots, volume+"@"+groupPrefix+name)
	}
	delete(m.groups, name)
}

func (m *model) purge() {
	m.counts["purges of the recycle bin"]++
	m.emptyRecycleBin()
}

func (m *model) verifyAll() {
	for _, name := range sortedKeys(m.claims) {
		m.verify(name)
	}
}

// verify compares a claim with the ledger.
func (m *model) verify(name string) {
	claim, found := m.claims[name], m.info(name)
	if int64(found.FileLength) != claim.size*gib || claim.lazy != (found.Status == client.Unflattened) {
		m.Fatalf("%s is %+v, want %d GiB and lazy: %t", name, found, claim.size, claim.lazy)
	}

	v, err := volumeio.Open(m.Context(), m.api, volumeio.Options{User: m.user, File: m.id(name), ReadOnly: true})
	m.must(err)
	got := make([]byte, modelBlock)
	for _, offset := range claim.offsets() {
		_, err := v.ReadAt(got, offset)
		m.must(err)
		if want := claim.blocks[offset]; !bytes.Equal(got, blockWith(want)) {
			m.Fatalf("%s has %q at byte %d, want %q", name, bytes.TrimRight(got, "\x00"), offset, want)
		}
	}
	m.must(v.Close())
	m.counts["comparisons"]++
}

// deleteAll deletes all in a random order, and waits until the drives are empty.
func (m *model) deleteAll() {
	deletions := []func(){m.deleteClaim, m.deleteSingle, m.deleteSomeGroup}
	for len(m.claims)+len(m.snapshots) > 0 {
		deletions[m.random.IntN(len(deletions))]()
	}
	m.wantListed()

	// The cluster takes up to ten seconds for each generation of deleted sources. A repeated DeleteVolume saves that time,
	// and spares a volume that still has clones.
	polltest.Await(m, "the deletion of all sources", func() bool {
		m.emptyRecycleBin()
		sources := m.files(m.driver.Dir)
		for _, f := range sources {
			if !f.Deleting {
				m.Fatalf("%s has no claim, but is not deleted", f.File)
			}
			m.must(m.delete(path.Base(f.File)))
		}
		return len(sources)+len(m.files(client.RecycleBin)) == 0
	})
	polltest.Await(m, "empty drives", func() bool { return m.usedBytes() == 0 })
}

func (m *model) usedBytes() (used uint64) {
	found, err := m.api.ListChunkservers(m.Context(), client.ListChunkserversRequest{})
	m.must(err)
	for _, c := range found.Chunkservers {
		used += c.Used
	}
	return used
}
