package volumeio_test

import (
	"context"
	"errors"
	"log"
	"os"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/volumeio"
)

// Give a job its own disk, change the disk's first bytes, and delete the disk.
func Example() {
	api := client.New("https://disks.example.com")
	api.Token = os.Getenv("CI_TOKEN") // from localsnap token create ci --data
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	// If this program crashes, the clone expires after an hour.
	clone, err := api.CloneVolume(ctx, client.CloneRequest{User: "ci", File: "/golden", Name: "v1", Destination: "/job-17", ExpiresIn: 3600})
	if err != nil {
		log.Fatal(err)
	}

	disk, err := volumeio.Open(ctx, api, volumeio.Options{User: "ci", File: "/job-17"})
	if err != nil {
		log.Fatal(err)
	}
	_, err = disk.WriteAt([]byte("job 17"), 0)
	if err := errors.Join(err, disk.Close()); err != nil {
		log.Fatal(err)
	}

	if err := api.DeleteFile(ctx, client.DeleteFileRequest{User: "ci", File: "/job-17", ID: clone.ID, Permanent: true}); err != nil {
		log.Fatal(err)
	}
}
