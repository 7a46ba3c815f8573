package client_test

import (
	"context"
	"log"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
)

// Give a job its own disk, change the disk's first block, and delete the disk.
// The addresses are those of "localsnap dev".
func ExampleClient_CloneVolume() {
	api := client.New("127.0.0.1:5555")
	gateway := nbd.Client{Address: "127.0.0.1:10809"}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	// If this program crashes, the clone expires after an hour.
	clone, err := api.CloneVolume(ctx, client.CloneRequest{User: "ci", File: "/golden", Name: "v1", Destination: "/job-17", ExpiresIn: 3600})
	if err != nil {
		log.Fatal(err)
	}

	disk, err := gateway.Open(ctx, "/job-17")
	if err != nil {
		log.Fatal(err)
	}
	block, err := disk.Read(ctx, 0, 4096)
	if err != nil {
		log.Fatal(err)
	}
	copy(block, "job 17")
	if err := disk.WriteAt(ctx, block, 0); err != nil {
		log.Fatal(err)
	}
	if err := disk.Close(true); err != nil {
		log.Fatal(err)
	}

	if err := api.DeleteFile(ctx, client.DeleteFileRequest{User: "ci", File: "/job-17", ID: clone.ID, Permanent: true}); err != nil {
		log.Fatal(err)
	}
}
