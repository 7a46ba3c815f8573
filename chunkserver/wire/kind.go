package wire

// Kind is the type of a request. Control-plane payloads are JSON, and data-plane payloads are
// binary. Earlier versions used the numbers 7 and 12, so no kind may reuse them.
type Kind uint8

const (
	KindHello Kind = 1

	// From clients to the primary of a copyset.
	KindSubmit  Kind = 2  // Submit; the reply is as in ParseCommitted
	KindRead    Kind = 3  // Read; the reply is the data; from version 0.13.0 on, the metadata leader may read a block too
	KindExtents Kind = 4  // Read; the reply is as in AppendExtents
	KindBarrier Kind = 80 // Read -> empty, unless a write to the range is pending

	// From gateways to the primary of several copysets.
	KindTrimQuery Kind = 84 // TrimQuery

	// From gateways to some primaries.
	KindDemand Kind = 76 // Demand -> Rival

	// From a gateway to a primary; see Conn.Detaches.
	KindDeposited Kind = 70 // PayloadID, Submit; a secondary already has the data

	// From clients, and from the metadata leader, to the primary of several copysets.
	KindDiff Kind = 11 // Diff; the reply is a chunk.Diff

	// Between the members of a copyset, one-way.
	KindReplica Kind = 5 // replica.Message

	// Between members; see Conn.Detaches. All but the last are one-way.
	KindRelay    Kind = 71 // PayloadID, replica.Message; the receiver passes the data on
	KindDetached Kind = 72 // PayloadID, replica.Message without its data
	KindPayload  Kind = 73 // PayloadID, the data
	KindResend   Kind = 74 // chunk.CopysetID -> empty; from the end that accepted the connection

	// From members of a copyset to others.
	KindSurvey     Kind = 6  // Survey -> []chunk.Survey
	KindPulled     Kind = 8  // Pulled -> empty
	KindBlock      Kind = 9  // Block; the reply is its content
	KindDataBlocks Kind = 13 // DataBlocks -> []uint64
	KindPullAll    Kind = 14 // PullAll -> PulledAll
	KindChanges    Kind = 15 // Survey -> Changed
	KindInspect    Kind = 64 // Inspect -> []chunk.Survey
	KindPeekLayers Kind = 65 // PeekLayers -> PeekedLayers
	KindPeekParts  Kind = 66 // PeekParts; the reply is a PeekedParts
	KindPeekOlder  Kind = 67 // PeekOlder; the reply is a PeekedParts
	KindRescue     Kind = 68 // Rescue -> Continued
	KindCheckChunk Kind = 86 // chunk.Ref -> whether all its blocks are intact
	KindGrow       Kind = 75 // Grow -> Grant; only to chunkservers that report a margin
	KindPing       Kind = 10 // ignored payload -> Alive

	// From a secondary, or from the metadata leader, to the primary of replicas that differ.
	KindCompare Kind = 87 // chunk.CopysetID -> empty, at once

	// From chunkservers to the metadata leader.
	KindRegister  Kind = 16 // Register -> Registered
	KindHeartbeat Kind = 17 // Heartbeat -> Heard

	KindOverwritten Kind = 85 // Overwritten -> VolumeViews

	// From the metadata leader to chunkservers.
	KindConfigure Kind = 24 // Configure -> empty
	KindSeal      Kind = 25 // Seal -> []Sealed
	KindChunks    Kind = 26 // Chunks -> []uint32
	KindDigest    Kind = 27 // Digest -> []Digested
	KindFlatten   Kind = 28 // Flatten -> Flattened
	KindSpace     Kind = 29 // Space -> Spaced
	KindPurge     Kind = 30 // Purge -> Purged

	KindFindClean   Kind = 92 // FindClean -> []chunk.CopysetID
	KindAcceptOlder Kind = 69 // AcceptOlder -> Continued
	KindFenceRanges Kind = 96 // FenceRanges -> empty

	KindStoreLiveness Kind = 99  // StoreLiveness -> empty
	KindReadLiveness  Kind = 100 // ReadLiveness -> LivenessPage

	// KindCheckedFlatten is KindFlatten for views that a flatten could change; see chunk.View.MissesFlatten.
	KindCheckedFlatten Kind = 98

	// From gateways to the metadata leader.
	KindOpen    Kind = 32 // Open -> Opened
	KindRelease Kind = 33 // Release -> empty
	KindResume  Kind = 34 // Resume -> Stamp
	KindMap     Kind = 35 // KnownMap -> Map
	KindStat    Kind = 36 // Open -> Volume
	KindList    Kind = 37 // empty -> []string
	KindRenew   Kind = 38 // Renew -> Renewed
	KindHeld    Kind = 39 // Held -> empty
	KindOwn     Kind = 40 // Own -> []string
	KindAdmit   Kind = 97 // Client -> whether its user is enabled

	// From the metadata leader to gateways.
	KindRevoke Kind = 50 // Revoke -> empty
	KindMapped Kind = 51 // Map, one-way: the new map
	KindCut    Kind = 52 // Cut -> chunk.Seq, when no older change is in flight
	KindHush   Kind = 53 // Hush -> chunk.Seq, at once
	KindSettle Kind = 54 // Settle -> empty, when no older change is in flight
	KindYield  Kind = 55 // Yield -> empty, at once
	KindKeeps  Kind = 56 // a reservation's UUID -> whether its disk is connected
)
