package space

// Each flatten changes the number of owners in all volumes that share its blocks. Their proportional parts therefore
// add up only if all of them are counted at the same moment. A flatten never changes which owner has the smallest
// volume ID, so a sum that counts each block for that owner is right at any time.

// Rank is the position of a volume among the owners of shared blocks.
type Rank uint8

const (
	Unranked Rank = iota // the blocks are not shared, or a version before 0.13.0 has counted them
	First                // no other owner has a smaller ID
	Later                // another owner has
	Recent               // like Later, but the owners are not counted yet; there are at least two
)

// rankShift is the position of the rank in the result of [Life.Sharing].
const rankShift = 30

// Sharing returns the encoding of Owners and Rank. It equals Owners for an unranked lifetime.
func (life Life) Sharing() uint32 { return life.Owners | uint32(life.Rank)<<rankShift }

// SetSharing is the inverse of Sharing.
func (life *Life) SetSharing(sharing uint32) {
	life.Owners, life.Rank = sharing&(1<<rankShift-1), Rank(sharing>>rankShift)
}

// part returns a volume's proportional part of n blocks. Recent blocks are still divided among the other owners.
func (life Life) part(n uint64) uint64 {
	if life.Rank == Recent {
		return 0
	}
	return n / uint64(max(1, life.Owners))
}

// SharedParts returns two parts of a volume's shared blocks. divided is the proportional one, as in [Lives.Blocks].
// first has the blocks of which the volume is the first owner, and the proportional part of the unranked ones.
func (l Lives) SharedParts() (divided, first uint64) {
	for life, n := range l {
		if life.Owners <= 1 {
			continue
		}

		divided += life.part(n)
		switch life.Rank {
		case First:
			first += n
		case Unranked:
			first += life.part(n)
		}
	}
	return divided, first
}
