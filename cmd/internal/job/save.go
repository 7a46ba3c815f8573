package job

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// A SavePlan is what the save of a job needs to know from the job's start.
type SavePlan struct {
	Volume, Mount string
	Saving        Saving
	Wait          time.Duration // see DraftSpec
	Timeout       time.Duration // of the run that has begun the job; a detach without its own uses it
}

// PlanOf returns the plan of the background job that has a disk. An older version has recorded none.
func PlanOf(d disk.Disk, saving Saving) SavePlan {
	if terms, apply := readTerms(holdOf(d.Mount)); apply && terms.Save.Volume == d.Volume {
		return terms.Save
	}
	return SavePlan{Volume: d.Volume, Mount: d.Mount, Saving: saving}
}

// Save saves the draft that has the named disk. m has the cluster's client, the user and the timeout.
func (p SavePlan) Save(ctx context.Context, m *disk.Machine, disks Disks, name string, warn func(string)) (client.Snapshot, error) {
	options := disk.SaveOptions{CopyWait: p.Wait}
	if p.Saving == TrySave {
		options = disk.SaveOptions{CopyWait: m.Timeout, StallLimit: m.Timeout}
	}

	used := measure(p.Mount)
	image, err := disks.SaveWith(ctx, name, options)
	if err != nil && p.Saving == TrySave {
		p.leaveToNextJob(ctx, m, name)
	}
	if err != nil {
		return image, err
	}

	used.warnIfFull(p.Volume, warn)
	return image, nil
}

// briefRequest limits a request that must not delay the end of a job during an outage.
const briefRequest = time.Second

// leaveToNextJob lets the next job on this machine end an abandoned draft, if the cluster is out of reach now. The draft
// of a background job would otherwise block all saves for hours.
func (p SavePlan) leaveToNextJob(ctx context.Context, m *disk.Machine, name string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), briefRequest)
	defer cancel()
	_, err := m.API.ListFile(ctx, client.ListFileRequest{User: m.User, File: p.Volume})
	if answered := err == nil || client.IsFinalRefusal(err); answered {
		return
	}

	end, err := intents.begin(intent{Servers: m.API.URLs(), User: m.User, Volume: p.Volume, Name: name})
	if err == nil { // otherwise the draft expires
		end(false)
	}
}
