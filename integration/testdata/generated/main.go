// This program runs the cycle of a CI job. TestClientPrograms generates the client that it uses, and passes the URLs of
// the API and of a gateway.
package main

import (
	"context"
	"crypto/rand"
	"log"
	"net/http"
	"os"
	"os/exec"
)

const user, golden, job = "ci", "/golden", "/job-16"

// label has characters that the client must encode.
const label = "run=16 & größe+1"

func main() {
	ctx := context.Background()
	api, err := NewClientWithResponses(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	accessDisk(golden, "write -P 1 0 4k")
	succeeded(api.CreateSnapshotsWithResponse(ctx, nil, CreateSnapshotsJSONRequestBody{User: new(user), Snapshot: []string{golden + "@v2"}}))
	clone := succeeded(api.CloneWithResponse(ctx, nil, CloneJSONRequestBody{
		User: new(user), File: new(golden), Name: new("v2"), Destination: job, Label: new(label), ExpiresIn: new(int64(60)),
	})).JSON200
	succeeded(api.DeleteSnapshotWithResponse(ctx, nil, DeleteSnapshotJSONRequestBody{User: new(user), File: new(golden), Name: new("v2"), Deferred: new(true)}))
	succeeded(api.SetExpiryWithResponse(ctx, nil, SetExpiryJSONRequestBody{User: new(user), File: job, ExpiresIn: 3600}))
	accessDisk(job, "read -P 1 0 4k", "write -P 2 0 4k", "read -P 2 0 4k")

	listed := succeeded(api.ListLabeledWithResponse(ctx, &ListLabeledParams{User: new(user), Label: label}))
	if files := listed.JSON200.FileInfos; len(files) != 1 || files[0].File != job {
		log.Fatalf("the label lists %s", listed.Body)
	}

	deletion := DeleteFileJSONRequestBody{User: new(user), File: job, Permanent: new(true)}
	refused, err := api.DeleteFileWithResponse(ctx, nil, deletion)
	if err != nil || refused.JSON400 == nil {
		log.Fatalf("a permanent deletion without an ID returns %+v, %v", refused, err)
	}
	deletion.ID = &clone.ID
	succeeded(api.DeleteFileWithResponse(ctx, &DeleteFileParams{IdempotencyKey: new(rand.Text())}, deletion))
}

func succeeded[R interface{ StatusCode() int }](response R, err error) R {
	if err != nil || response.StatusCode() != http.StatusOK {
		log.Fatalf("%T: %+v, %v", response, response, err)
	}
	return response
}

// accessDisk runs commands of qemu-io on a volume.
func accessDisk(volume string, commands ...string) {
	qemu := exec.Command("qemu-io", "-f", "raw", os.Args[2]+volume)
	for _, command := range commands {
		qemu.Args = append(qemu.Args, "-c", command)
	}
	if out, err := qemu.CombinedOutput(); err != nil {
		log.Fatalf("%s: %v\n%s", volume, err, out)
	}
}
