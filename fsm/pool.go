package fsm

import (
	"cmp"
	"iter"
	"slices"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const (
	// DefaultClass is the name by which operators refer to the class of the chunkservers that have
	// none. Records store it as the empty string.
	DefaultClass = "default"

	// MaxReplicas is the largest replica count of a pool, and the default.
	MaxReplicas = 3

	maxPools    = 64
	maxPoolName = 63 // bytes; also applies to classes
)

// Pool is a set of copysets whose replicas are on the chunkservers of one class.
type Pool struct {
	Name     string
	Class    string // empty for the default class
	Replicas int

	// Ranges lists the pool's copysets, oldest first. New volumes use the last range. It is empty
	// only for the default pool of a new cluster.
	Ranges []chunk.CopysetRange

	// Restored is set from a metadata restore until Class and Replicas are confirmed. They may have
	// changed after the backup, so no replica is removed to satisfy them.
	Restored bool

	// Holders are the chunkservers that had replicas according to the restored metadata. It is
	// empty unless Restored is set.
	Holders []chunk.ChunkserverID

	// Machines is 0 unless an operator has accepted that Class spans fewer machines or zones than the
	// replicas did. It is then the number of its machines at that time.
	Machines int
}

// Contains reports whether a copyset belongs to the pool.
func (p Pool) Contains(id chunk.CopysetID) bool {
	return slices.ContainsFunc(p.Ranges, func(r chunk.CopysetRange) bool { return r.Contains(id) })
}

// Newest returns the range that new volumes use, or the zero Range if the pool has none.
func (p Pool) Newest() chunk.CopysetRange {
	if len(p.Ranges) == 0 {
		return chunk.CopysetRange{}
	}
	return p.Ranges[len(p.Ranges)-1]
}

// Unwanted reports whether the pool has replicas that its class or count would remove. copysets are
// those of the cluster, indexed by ID.
func (p Pool) Unwanted(copysets []chunk.Copyset, chunkservers []Chunkserver) bool {
	classes := make(map[chunk.ChunkserverID]string)
	for _, cs := range chunkservers {
		classes[cs.ID] = cs.Class
	}
	unwanted := func(set chunk.Copyset) bool {
		return min(len(set.Members), MaxReplicas) > p.Replicas ||
			slices.ContainsFunc(set.Members, func(m chunk.Member) bool { return classes[m.Chunkserver] != p.Class })
	}
	return slices.ContainsFunc(p.Ranges, func(r chunk.CopysetRange) bool { return slices.ContainsFunc(r.Of(copysets), unwanted) })
}

// AddPool creates a pool with one range. The leader supplies Copysets, as for [AddRange]. Repeating
// the command has no effect.
type AddPool struct {
	Name     string
	Class    string // empty for the default class
	Replicas int    // 0 for MaxReplicas
	Copysets []chunk.Copyset
}

// SetPool changes the class or the replica count of a pool. The leader then moves, adds or removes
// replicas. The default pool can be changed before it has copysets.
type SetPool struct {
	Name     string
	Class    string // empty for no change; DefaultClass for the default class
	Replicas int    // 0 for no change

	// Confirm permits the removal of replicas. It is required to lower the count, and it clears
	// Pool.Restored. With Class, it also permits fewer machines or zones (see Pool.Machines).
	Confirm bool
}

// DeletePool deletes a pool that has no volumes, and retires its ranges (see [Unused]). Deleting an
// unknown pool has no effect.
type DeletePool struct {
	Name string
}

// pool is the record of a pool.
type pool struct {
	Name     string
	Copysets int  // size of the range that starts at ID 0, if the pool has it
	Awaited  int  `json:",omitempty"` // see Revive
	Lost     bool `json:",omitempty"` // see State.Lost

	Class    string                `json:",omitempty"`
	Replicas int                   `json:",omitempty"` // 0 for MaxReplicas
	Added    []chunk.CopysetRange  `json:",omitempty"` // the other ranges
	Restored bool                  `json:",omitempty"`
	Holders  []chunk.ChunkserverID `json:",omitempty"`
	Machines int                   `json:",omitempty"`

	// Removed has the stores that were subtracted from Awaited. One that returns is added again, or
	// it would count in place of a missing chunkserver, which may have the only current replicas.
	Removed []uuid.UUID `json:",omitempty"`
}

func (p pool) table() string { return "pools" }

func (p pool) key() []byte { return []byte(p.Name) }

func (p pool) entries() []indexEntry { return nil }

func (p pool) ranges() []chunk.CopysetRange {
	if p.Copysets == 0 {
		return p.Added
	}
	return append([]chunk.CopysetRange{{Count: p.Copysets}}, p.Added...)
}

func (p pool) describe() Pool {
	return Pool{
		Name: p.Name, Class: p.Class, Replicas: cmp.Or(p.Replicas, MaxReplicas), Ranges: p.ranges(),
		Restored: p.Restored, Holders: p.Holders, Machines: p.Machines,
	}
}

// pool returns the record of a pool. The default pool always exists.
func (s *State) pool(name string) (pool, error) {
	p, ok := load[pool](s, []byte(name))
	if !ok && name != DefaultPool {
		return p, refuse(NotExist, "pool %q does not exist", name)
	}
	p.Name = name
	return p, nil
}

// Pool returns a pool.
func (s *State) Pool(name string) (Pool, error) {
	p, err := s.pool(name)
	return p.describe(), err
}

// AllPools returns the default pool, followed by the others in the order of their names.
func (s *State) AllPools() []Pool {
	pools := []Pool{pool{Name: DefaultPool}.describe()}
	for _, p := range all[pool](s) {
		if p.Name == DefaultPool {
			pools[0] = p.describe()
		} else {
			pools = append(pools, p.describe())
		}
	}
	return pools
}

// Pools lists the names of all pools that have copysets.
func (s *State) Pools() []string {
	names := []string{}
	for _, p := range all[pool](s) {
		if len(p.ranges()) > 0 {
			names = append(names, p.Name)
		}
	}
	return names
}

// PoolOf returns the pool of a copyset.
func (s *State) PoolOf(id chunk.CopysetID) (Pool, error) {
	for _, p := range s.AllPools() {
		if p.Contains(id) {
			return p, nil
		}
	}
	return Pool{}, refuse(NotExist, "copyset %d does not exist", id)
}

// checkPool returns an error for an unknown pool.
func (s *State) checkPool(name string) error {
	_, err := s.pool(name)
	return err
}

// UsesPools reports whether the cluster has ever had a second range or changed its default pool.
// From then on it rejects chunkservers that do not support pools.
func (s *State) UsesPools() bool { return s.meta(metaUsesPools) != 0 }

// CheckPoolName validates the name of a pool or class. Names appear in flags, mount options and
// metric labels, so they are plain words.
func CheckPoolName(name string) error {
	if name == "" || len(name) > maxPoolName {
		return refuse(InvalidArgument, "the name of a pool or class must have 1 to %d characters", maxPoolName)
	}
	for i, c := range []byte(name) {
		alphanumeric := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
		if !alphanumeric && (i == 0 || c != '-' && c != '_' && c != '.') {
			return refuse(InvalidArgument, "%+q is not a valid name for a pool or class: use letters and digits, and after the first character also - _ .", name)
		}
	}
	return nil
}

// storedClass returns a class as records store it.
func storedClass(name string) string {
	if name == DefaultClass {
		return ""
	}
	return name
}

// checkSettings validates a pool's class and replica count. Either may be zero.
func checkSettings(class string, replicas int) error {
	if replicas < 0 || replicas > MaxReplicas {
		return refuse(InvalidArgument, "replica count %d: must be 1 to %d", replicas, MaxReplicas)
	}
	return checkGiven(class, CheckPoolName)
}

// checkUpgraded returns an error unless every chunkserver supports pools.
func (s *State) checkUpgraded() error {
	for _, cs := range s.Chunkservers() {
		if !cs.Pools {
			return refuse(Unsupported, "chunkserver %d (%s) has not registered with a version that supports pools: upgrade and start it, or remove it", cs.ID, cs.Address)
		}
	}
	return nil
}

// checkClassSize returns an error unless the pool's class has a chunkserver for each replica.
func (s *State) checkClassSize(p Pool) error {
	n := 0
	for _, cs := range s.Chunkservers() {
		if cs.Class == p.Class && !cs.Draining {
			n++
		}
	}
	if n < p.Replicas {
		return refuse(BadStatus, "pool %s needs a drive of class %s for each replica, and there are %d of %d: add more, or choose another class or fewer replicas",
			p.Name, cmp.Or(p.Class, DefaultClass), n, p.Replicas)
	}
	return nil
}

// Check returns the pool that c describes, and whether it exists already. It returns an error if c
// would be rejected for any reason other than its Copysets.
func (c AddPool) Check(s *State) (p Pool, exists bool, err error) {
	p = pool{Name: c.Name, Class: storedClass(c.Class), Replicas: c.Replicas}.describe()
	if err := cmp.Or(CheckPoolName(c.Name), checkSettings(c.Class, c.Replicas)); err != nil {
		return p, false, err
	}
	if held, err := s.Pool(c.Name); err == nil {
		if held.Class != p.Class || held.Replicas != p.Replicas {
			return p, false, refuse(Exists, "pool %s already exists with class %s and replica count %d: change it with localsnap pool set", c.Name, cmp.Or(held.Class, DefaultClass), held.Replicas)
		}
		return held, true, nil
	}
	if len(s.AllPools()) >= maxPools {
		return p, false, refuse(BadStatus, "the cluster has %d pools, which is the limit", maxPools)
	}
	return p, false, cmp.Or(s.CheckNewRange(), s.checkClassSize(p))
}

func (c AddPool) apply(s *State) (any, error) {
	p, exists, err := c.Check(s)
	if err != nil || exists {
		return nil, err
	}
	return nil, s.addRange(pool{Name: p.Name, Class: p.Class, Replicas: p.Replicas}, c.Copysets)
}

func (c SetPool) apply(s *State) (any, error) {
	if err := checkSettings(c.Class, c.Replicas); err != nil {
		return nil, err
	}
	p, err := s.pool(c.Name)
	if err != nil {
		return nil, err
	}
	if seeking, _ := s.Seeking(c.Name); len(seeking) > 0 {
		return nil, refuse(BadStatus, "pool %s is waiting for its drives after a restore: run localsnap doctor to list them", c.Name)
	}
	before := p.describe()
	p.Class, p.Replicas = storedClass(cmp.Or(c.Class, p.Class)), cmp.Or(c.Replicas, p.Replicas)
	after := p.describe()
	changed := after.Class != before.Class || after.Replicas != before.Replicas
	if changed {
		if err := cmp.Or(s.checkUpgraded(), c.checkChange(s, before, after)); err != nil {
			return nil, err
		}
	}
	if p.Machines, err = c.acceptedMachines(s, before, after); err != nil {
		return nil, err
	}
	if changed {
		s.setMeta(metaUsesPools, 1)
	}
	if c.Confirm {
		p.Restored, p.Holders, p.Removed = false, nil, nil
	}
	put(s, p)
	return nil, nil
}

// checkChange returns an error if the replicas of a pool must not or cannot follow a change.
func (c SetPool) checkChange(s *State, before, after Pool) error {
	lowered := after.Replicas < before.Replicas
	switch {
	case len(before.Ranges) == 0:
		return nil
	case lowered && !c.Confirm:
		return refuse(BadStatus, "going from %d to %s deletes replicas of pool %s: repeat the request with confirmation", before.Replicas, english.Plural(after.Replicas, "replica", ""), c.Name)
	case lowered && after.Class == before.Class:
		return nil
	}
	return s.checkClassSize(after)
}

func (c DeletePool) apply(s *State) (any, error) {
	if c.Name == DefaultPool {
		return nil, refuse(Unsupported, "the default pool cannot be deleted")
	}
	p, ok := load[pool](s, []byte(c.Name))
	if !ok {
		return nil, nil
	}
	if err := cmp.Or(s.checkAdopted(p.describe().Contains), s.checkEmpty(c.Name)); err != nil {
		return nil, err
	}
	var last chunk.Epoch
	for _, set := range s.Copysets(c.Name) {
		last = max(last, set.Epoch)
		remove(s, copyset{Pool: c.Name, Copyset: set})
		s.forgetPositions(set.ID)
	}
	s.dropReissues()
	unused := s.Unused()
	for _, r := range p.ranges() {
		unused = append(unused, Unused{Range: r, Epoch: last + 1})
	}
	s.setUnused(unused)
	must(s.bucket(bucketMeta).Delete([]byte(metaPromisedIn(c.Name))))
	must(s.bucket(bucketMeta).Delete(keyUse(c.Name)))
	remove(s, p)
	return nil, nil
}

func (v Volume) poolEntries() []indexEntry {
	if v.Pool == DefaultPool {
		return nil
	}

	state := "l"
	if v.Purging {
		state = "p"
	}
	return []indexEntry{{byPool, text(v.Pool), state + number(v.ID), ""}}
}

// candidatesIn iterates over volumes, among which is the first live one of a pool other than the default. If that pool
// has none, there is one of its volumes that are being purged, if any.
func (s *State) candidatesIn(pool string) iter.Seq[Volume] {
	if !s.hasIndex(byPool) {
		return s.Volumes()
	}

	var first []Volume
	s.scan(byPool, text(pool), "", func(key, _ []byte) bool {
		first = append(first, s.volume(chunk.VolumeID(fromNumber(key[1:]))))
		return false
	})
	return slices.Values(first)
}

// checkEmpty returns an error if any volume is stored in a pool.
func (s *State) checkEmpty(name string) error {
	var purging bool
	for v := range s.candidatesIn(name) {
		switch {
		case v.Pool != name:
		case v.Purging:
			purging = true
		case v.IsTarget():
			return refuse(BadStatus, "a volume is moving to pool %s: finish or cancel that move first", name)
		default:
			return refuse(BadStatus, "pool %s still stores %s: delete its volumes first, also from %s", name, v.Path, RecycleBin)
		}
	}
	if purging {
		return refuse(BadStatus, "deleted volumes of pool %s are still being purged: retry later", name)
	}
	return nil
}
