// Package mission tests localsnap's main job on real processes: Curve's requests snapshot, clone and flatten a volume
// while the metadata servers fail and change. The test belongs to the quick tier, so it needs neither root nor
// another program, and passes on a busy machine.
package mission
