package index

// Only a checkpoint learns whether a removed reference was the last one to its block. Between checkpoints, the table
// therefore estimates how many of its blocks are duplicates, which take no space. It assumes that each removed block
// was one, as long as any is left. The estimate is exact without sharing. With sharing, freed space counts as used
// until the checkpoint that frees it, and neither a flatten nor a resync makes a shared block count twice.

// duplicates counts the references beyond the first to each block.
type duplicates struct {
	saved           int64
	saving, unsaved int64 // estimated changes in the Capture in progress, and since the last Capture
}

// Distinct returns the number of blocks with data, counting each shared block once.
func (t *Table) Distinct() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()

	d := t.duplicates
	return max(0, t.blocks.Load()-max(0, d.saved+d.saving+d.unsaved))
}

// countBlocks adds a change to the number of blocks. inherited of the new ones are shared. mu must be held.
func (t *Table) countBlocks(change, inherited int64) {
	t.blocks.Add(change)
	t.duplicates.unsaved += inherited + min(0, change-inherited)
}

// savedDuplicates replaces the estimate for a Capture with the saved count.
func (t *Table) savedDuplicates() {
	saved := t.data.Usage().Shared

	t.mu.Lock()
	defer t.mu.Unlock()
	t.duplicates.saved, t.duplicates.saving = saved, 0
}
