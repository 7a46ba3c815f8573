package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// etcd is a cluster of etcd with its default settings. The loads call its gRPC service through net/http, so
// that both systems have the same client library.
type etcd struct {
	processes
	http2 *http.Client
}

// etcdValue has about the size of a volume's record.
var etcdValue = strings.Repeat("x", 400)

func (e *etcd) start(ctx context.Context, s *settings, on *storage) error {
	if err := e.prepare(on); err != nil {
		return err
	}
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	e.http2 = &http.Client{Timeout: requestTimeout, Transport: &http.Transport{Protocols: &protocols}}
	e.leads = func(ctx context.Context, member int) bool {
		metrics, err := get(ctx, http1, e.clientURL(member)+"/metrics")
		return err == nil && bytes.Contains(metrics, []byte("\netcd_server_is_leader 1"))
	}

	var peers []string
	for i := range members {
		peers = append(peers, fmt.Sprintf("m%d=%s", i, e.peerURL(i)))
	}
	for i := range members {
		err := e.launch(exec.Command(s.etcd, fmt.Sprint("--name=m", i), "--data-dir="+e.dataDir(i),
			"--listen-client-urls="+e.clientURL(i), "--advertise-client-urls="+e.clientURL(i),
			"--listen-peer-urls="+e.peerURL(i), "--initial-advertise-peer-urls="+e.peerURL(i),
			"--initial-cluster="+strings.Join(peers, ",")))
		if err != nil {
			return err
		}
	}

	return e.await(ctx, e.findLeader, func(ctx context.Context) error { return e.put(ctx, origin) })
}

func (e *etcd) clientURL(member int) string { return "http://" + e.address(member, 0) }
func (e *etcd) peerURL(member int) string   { return "http://" + e.address(member, 1) }

// read is a linearizable Range of one key.
func (e *etcd) read(ctx context.Context) error {
	length, err := e.call(ctx, "Range", origin)
	if err == nil && length < int64(len(etcdValue)) {
		return fmt.Errorf("the reply for key %s has only %d bytes", origin, length)
	}
	return err
}

// write creates a key.
func (e *etcd) write(ctx context.Context) error { return e.put(ctx, fmt.Sprint("/v", serial.Add(1))) }

func (e *etcd) put(ctx context.Context, key string) error {
	_, err := e.call(ctx, "Put", key, etcdValue)
	return err
}

// call sends the leader a message with the fields 1, 2 and so on. It returns the length of the reply.
func (e *etcd) call(ctx context.Context, method string, fields ...string) (length int64, err error) {
	const header = 5 // u8 compressed | u32 length
	message := make([]byte, header)
	for i, field := range fields {
		message = protowire.AppendTag(message, protowire.Number(i+1), protowire.BytesType)
		message = protowire.AppendString(message, field)
	}
	binary.BigEndian.PutUint32(message[1:], uint32(len(message)-header))

	url := e.clientURL(e.leader) + "/etcdserverpb.KV/" + method
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(message))
	if err != nil {
		return 0, err
	}
	request.Header.Set("Content-Type", "application/grpc")
	reply, err := e.http2.Do(request)
	if err != nil {
		return 0, err
	}
	defer reply.Body.Close()

	length, err = io.Copy(io.Discard, reply.Body)
	if err == nil && reply.Trailer.Get("Grpc-Status") != "0" {
		return 0, fmt.Errorf("%s has failed: %v %v", url, reply.Header, reply.Trailer)
	}
	return length, err
}
