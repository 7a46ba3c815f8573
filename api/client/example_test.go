package client_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// startServer stands in for a cluster. It returns its address and a function that stops it.
func startServer() (address string, stop func()) {
	replies := map[string]string{ // by action and File
		"GetCaller":        `{"Code":"0","Message":"Exec success.","User":"ann"}`,
		"DeleteFile/web":   `{"Code":"-22","Message":"File is under snapshot","Detail":"/web has snapshots"}`,
		"ListFile/staging": `{"Code":"0","Message":"Exec success.","TotalCount":1,"FileInfos":[{"File":"/staging","Progress":100}]}`,
		"ListFile": `{"Code":"0","Message":"Exec success.","TotalCount":2,"FileInfos":[
			{"File":"/db","FileLength":10737418240},{"File":"/staging","FileLength":10737418240,"Status":2}]}`,
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply, ok := replies[r.FormValue("Action")+r.FormValue("File")]
		if !ok {
			reply = `{"Code":"0","Message":"Exec success.","UUID":"26ffe85b-55e8-46c4-8823-0104fcf9b362"}`
		}
		fmt.Fprint(w, reply)
	}))
	return server.Listener.Addr().String(), server.Close
}

// Create a volume, snapshot it, and clone the snapshot. Then make the clone independent, and delete its source.
func Example() {
	address, stop := startServer()
	defer stop()

	// "localsnap token create ann --invite" prints an invitation. After "localsnap login", use client.OpenLogin instead.
	invitation := client.Invitation{Servers: []string{address}, Token: "secret"}.Text()
	c, err := client.Open(invitation)
	if err != nil {
		log.Fatal(err)
	}

	// The deadline bounds the retries and the wait.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()

	if err := c.CreateFile(ctx, client.CreateFileRequest{File: "/db", Size: 10}); err != nil {
		log.Fatal(err)
	}
	if _, err := c.CreateSnapshot(ctx, client.CreateSnapshotRequest{File: "/db", Name: "monday"}); err != nil {
		log.Fatal(err)
	}
	if _, err := c.Clone(ctx, client.CloneRequest{File: "/db", Name: "monday", Destination: "/staging"}); err != nil {
		log.Fatal(err)
	}

	if err := c.Flatten(ctx, client.FlattenRequest{File: "/staging"}); err != nil {
		log.Fatal(err)
	}
	show := func(percent int) { fmt.Printf("flattened: %d%%\n", percent) }
	if err := c.WaitForFlatten(ctx, client.WaitForFlattenRequest{File: "/staging", Progress: show}); err != nil {
		log.Fatal(err)
	}

	if err := c.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{File: "/db", Name: "monday"}); err != nil {
		log.Fatal(err)
	}
	if err := c.DeleteFile(ctx, client.DeleteFileRequest{File: "/db"}); err != nil {
		log.Fatal(err)
	}
	// Output: flattened: 100%
}

func ExampleRefused() {
	address, stop := startServer()
	defer stop()

	err := client.New(address).DeleteFile(context.Background(), client.DeleteFileRequest{User: "ann", File: "/web"})
	switch {
	case client.Refused(err, client.UnderSnapshot):
		fmt.Println("delete the snapshots first")
	case err != nil:
		log.Fatal(err)
	}
	// Output: delete the snapshots first
}

func ExampleAll() {
	address, stop := startServer()
	defer stop()
	c := client.New(address)

	files := client.All(func(p client.Page) ([]client.FileInfo, error) {
		reply, err := c.ListFile(context.Background(), client.ListFileRequest{User: "ann", Dir: "/", Page: p})
		return reply.FileInfos, err
	})
	for file, err := range files {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(file.File, file.FileLength>>30, "GiB")
	}
	// Output:
	// /db 10 GiB
	// /staging 10 GiB
}

// Authenticate with the certificate that "localsnap cert user ann --out ann" creates.
func ExampleNew() {
	pair, err := tls.LoadX509KeyPair("ann/client-cert.pem", "ann/client-key.pem")
	if err != nil {
		log.Fatal(err)
	}
	authority, err := os.ReadFile("ann/ca-cert.pem")
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)

	c := client.New("https://10.0.0.1:5555", "https://10.0.0.2:5555", "https://10.0.0.3:5555")
	c.HTTP.Transport.(*http.Transport).TLSClientConfig = &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots}
}
