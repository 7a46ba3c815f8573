// Package nbd exports block devices over the Network Block Device protocol, to clients such as
// QEMU, libnbd, fio and the Linux kernel. It also has a client, which presents an export of any
// server as a [Device] ([Client], [Remote]). The rest of this comment describes the server.
//
// A connection has two phases. During negotiation the client sends options one at a time, until
// GO or EXPORT_NAME opens a [Device] from [Exports]. During transmission the client pipelines
// requests. They run concurrently and complete out of order, so a slow read does not delay a
// fast one. If the device is a [Prompt], the goroutine that reads requests starts the small ones
// itself; every other request gets a worker. The goroutine that completes a request sends the
// reply, unless another is already sending, along with any replies queued meanwhile. One system
// call thus carries many replies, and a single reply is never delayed. Adjacent writes that arrive
// together reach the device as one (join.go). A client with a cache can negotiate conditional reads,
// which are a private extension (conditional.go).
//
// # Invariants
//
//   - Every length from a client is checked against a limit before memory is allocated. In-flight
//     requests are bounded per connection, and in-flight bytes across all connections ([Memory]).
//     At either bound the server stops reading from the connection.
//   - A connection waits for memory only while it has requests in flight, so it can always have
//     one, whatever others hold. A request that does not fit is transferred in parts.
//   - A reply's header is built after the device returns. A device error becomes an error reply
//     and never ends the connection. Only a loss of protocol synchronization does, as when a later
//     part of a split READ fails.
//   - An aborted request gets no reply, because a reconnecting client retries such requests but
//     treats errors as final. For the same reason the connection is closed as soon as the
//     device's Life ends.
//   - With TLS, nothing is listed or opened before STARTTLS (secure.go).
//   - A device sees only requests within its size, and no writes if it is read-only. It must
//     handle any alignment.
//   - A request's buffer is owned by the connection's reader, then by the worker or Prompt until
//     the reply is queued, then by the sender, which returns it to the pool. The device may use it
//     only during the call.
//   - The device's Close is called once per successful Open, after the connection's last request
//     has returned.
//   - A panic in a device is not recovered.
//
// # How a connection ends
//
// A connection ends when the client sends DISC, disconnects or violates the protocol, or when the
// server's context ends. The server stops reading. In-flight requests continue for at most
// [Server.DrainTimeout], and get replies if the client still reads. Then their contexts are
// canceled and the connection is closed. The client cannot know whether aborted requests took
// effect. Requests that were not started get no reply.
//
// # Limits
//
//   - Only the fixed newstyle handshake is supported, without extended headers.
//   - TLS uses certificates, not pre-shared keys.
//   - CACHE and RESIZE are not supported.
//   - READ and WRITE carry at most 32 MiB, as advertised in the block size information.
//   - An export's size is fixed when it is opened.
//   - A client that stops reading replies, such as a paused virtual machine, keeps its connection
//     and the memory of its pending requests.
package nbd
