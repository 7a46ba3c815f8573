package main

import (
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

const (
	// recordsPerUnit counts a volume, its two snapshots, a clone and its task.
	recordsPerUnit = 5
	// commandsPerBatch is the number of commands in one transaction of fill.
	commandsPerBatch = 400
	// fillGCPercent makes collections rare. The heap is small, because the state is in a memory file.
	fillGCPercent = 800

	// unitDir has the volumes and clones of all units.
	unitDir = "/units"
	// sharedSnapshot of the first unit's volume is the parent of every second clone. fill deletes those clones.
	sharedSnapshot = "first"
)

// unitVolume returns the path of a unit's volume. Like those of Kubernetes, the names are long and unordered.
func unitVolume(unit int) string {
	return fmt.Sprint(unitDir, "/pvc-", uuid.NewSHA1(uuid.Nil, fmt.Append(nil, unit)))
}

// fill adds records to a backup of the metadata. That is much faster than sending their requests to a cluster.
func fill(backup string, records int) (err error) {
	defer debug.SetGCPercent(debug.SetGCPercent(fillGCPercent))

	state, err := fsm.Open(backup)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, state.Close()) }()

	now := uint64(time.Now().UnixMicro())
	batch := []fsm.Command{fsm.CreateDir{User: user, Time: now, Path: unitDir}}
	for unit := range records / recordsPerUnit {
		batch = append(batch, unitCommands(unit, now)...)
		if len(batch) < commandsPerBatch {
			continue
		}
		if err := apply(state, batch); err != nil {
			return err
		}
		batch = nil
	}
	return apply(state, batch)
}

func unitCommands(unit int, now uint64) []fsm.Command {
	volume := unitVolume(unit)
	clone := fsm.Clone{
		User: user, Time: now, Path: volume, Name: sharedSnapshot,
		Destination: volume + "-clone", Lazy: true, UUID: uuid.New(), Hidden: uuid.New(),
	}
	commands := []fsm.Command{
		fsm.CreateVolume{User: user, Time: now, Path: volume, Size: 10 << 30},
		fsm.CreateSnapshot{User: user, Time: now, Path: volume, Name: sharedSnapshot, UUID: uuid.New()},
		fsm.CreateSnapshot{User: user, Time: now, Path: volume, Name: "second", UUID: uuid.New()},
	}
	if unit%2 == 1 {
		return append(commands, clone)
	}

	clone.Path = unitVolume(0)
	return append(commands, clone, fsm.Delete{User: user, Time: now, Path: clone.Destination})
}

func apply(state *fsm.FSM, commands []fsm.Command) error {
	var entries []fsm.LogEntry
	for i, c := range commands {
		entries = append(entries, fsm.LogEntry{Index: state.Applied() + 1 + uint64(i), Data: fsm.Encode(c, fsm.Format)})
	}

	for i, result := range state.Apply(entries) {
		if result.Err != nil {
			return fmt.Errorf("%T: %w", commands[i], result.Err)
		}
	}
	return nil
}
