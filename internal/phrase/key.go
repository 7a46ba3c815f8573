package phrase

import "strings"

// AutomaticKeyPrefix begins each idempotency key that a load balancer or a follower adds to a request without one.
// deploy/haproxy.cfg has the same text. The state machine depends on it, so it must never change.
const AutomaticKeyPrefix = "localsnap-auto-"

// IsAutomaticKey reports whether an idempotency key has the reserved prefix.
func IsAutomaticKey(key string) bool { return strings.HasPrefix(key, AutomaticKeyPrefix) }
