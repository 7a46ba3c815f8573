package history

import (
	"encoding/binary"
	"hash/crc32"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/latency"
)

// An encoded frame is a header, followed by an entry for each subject. Fixed-size integers are little-endian.
//
//	offset  size  field
//	0       4     CRC-32C of the rest of the frame
//	4       4     length of the frame
//	8       1     version
//	9       1     tier
//	10      1     1 if the frame is cut
//	11      1     unused
//	12      4     observed milliseconds
//	16      8     number of the interval
//
// An entry is the subject and its figures, each preceded by its length. All of its integers are uvarints, in the
// order of appendFigures. A later release may append figures without a new version: a reader skips those that it
// does not know, and reads absent ones as 0.
const (
	version    = 1
	headerSize = 24
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// An encoded is a frame as it is stored and copied.
type encoded []byte

// encode encodes as many subjects as a slot holds, and at most MaxVolumes volumes.
func encode(i interval, f *Frame) encoded {
	e := make(encoded, headerSize)
	cut, volumes := f.cut, 0
	var entry, values []byte
	for _, s := range f.ranked() {
		if s.isVolume() {
			volumes++
		}
		if volumes <= MaxVolumes {
			values = appendFigures(values[:0], f.subjects[s])
			entry = appendField(appendField(entry[:0], []byte(s)), values)
		}
		if volumes > MaxVolumes || len(e)+len(entry) > slotSize {
			restIsIdle := s.isVolume() && f.subjects[s].idle()
			cut = cut || !restIsIdle
			break
		}
		e = append(e, entry...)
	}
	binary.LittleEndian.PutUint32(e[4:], uint32(len(e)))
	e[8], e[9] = version, byte(i.tier)
	if cut {
		e[10] = 1
	}
	binary.LittleEndian.PutUint32(e[12:], uint32(f.observed.Milliseconds()))
	binary.LittleEndian.PutUint64(e[16:], uint64(i.number))
	binary.LittleEndian.PutUint32(e, crc32.Checksum(e[4:], castagnoli))
	return e
}

func appendField(b, field []byte) []byte {
	return append(appendNumbers(b, uint64(len(field))), field...)
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func appendFigures(b []byte, f *figures) []byte {
	var used uint64 // 0 if unknown
	if f.measured {
		used = f.used + 1
	}
	t := f.traffic
	b = appendNumbers(b, uint64(f.observed.Milliseconds()), t.Reads, t.ReadBytes, t.Writes, t.WrittenBytes, used, f.degraded, f.backups)
	b = appendTimings(appendTimings(b, f.latency), f.readLatency)

	// Version 0.7.0 ends here.
	b = appendNumbers(b, uint64(f.longest.Microseconds()), f.stored.Writes, f.stored.WrittenBytes)
	b = appendField(b, []byte(f.node))
	b = appendOutages(b, f.outages)

	// Version 0.10.0 ends here.
	b = appendField(b, []byte(f.private.Image))
	return appendField(b, []byte(f.private.User))
}

func appendOutages(b []byte, outages []Outage) []byte {
	b = appendNumbers(b, uint64(len(outages)))
	for _, o := range outages {
		var repeated uint64
		if o.Repeated {
			repeated = 1
		}
		from, to := o.From.UnixMilli(), o.To.UnixMilli()
		b = appendNumbers(b, uint64(o.Kind), uint64(from), uint64(max(0, to-from)), repeated)
	}
	return b
}

func appendTimings(b []byte, t latency.Timings) []byte {
	b = appendNumbers(b, t.Total, t.Waiting, uint64(len(t.Counts)))
	for _, bound := range buckets(t) {
		b = appendNumbers(b, bound, t.Counts[bound])
	}
	return b
}

// length returns the length that the header claims. e must have a complete header.
func (e encoded) length() int64 { return int64(binary.LittleEndian.Uint32(e[4:])) }

// interval returns the interval of e. valid is false if e is corrupt, or has an unknown version.
func (e encoded) interval() (i interval, valid bool) {
	if len(e) < headerSize || len(e) > slotSize || e.length() != int64(len(e)) {
		return interval{}, false
	}
	if binary.LittleEndian.Uint32(e) != crc32.Checksum(e[4:], castagnoli) || e[8] != version {
		return interval{}, false
	}
	i = interval{tier: int(e[9]), number: int64(binary.LittleEndian.Uint64(e[16:]))}
	return i, i.tier <= lastTier && i.number > 0
}

// A filter selects subjects.
type filter func(Subject) bool

func everything(Subject) bool { return true }

// decode returns the wanted subjects of a valid frame.
func (e encoded) decode(wanted filter) *Frame {
	f := newFrame(time.Duration(binary.LittleEndian.Uint32(e[12:])) * time.Millisecond)
	f.cut = e[10] == 1
	entries := reader(e[headerSize:])
	for len(entries) > 0 {
		s := Subject(entries.field())
		values := entries.field()
		if s != "" && wanted(s) {
			f.subjects[s] = values.figures(s)
		}
	}
	return f
}

// A reader consumes encoded values. Beyond its end, it reads zeros.
type reader []byte

func (r *reader) number() uint64 {
	n, size := binary.Uvarint(*r)
	if size <= 0 {
		*r = nil
		return 0
	}
	*r = (*r)[size:]
	return n
}

func (r *reader) field() reader {
	length := r.number()
	field := (*r)[:min(length, uint64(len(*r)))]
	*r = (*r)[len(field):]
	return field
}

func (r *reader) figures(s Subject) *figures {
	f := &figures{observed: time.Duration(r.number()) * time.Millisecond}
	f.traffic = client.Traffic{Reads: r.number(), ReadBytes: r.number(), Writes: r.number(), WrittenBytes: r.number()}
	if used := r.number(); used > 0 {
		f.used, f.measured = used-1, true
	}
	f.degraded = r.number()
	f.backups = r.number()
	f.latency = r.timings()
	f.readLatency = r.timings()
	f.longest = time.Duration(r.number()) * time.Microsecond
	f.stored = client.Traffic{Writes: r.number(), WrittenBytes: r.number()}
	if s.isDrive() && f.stored == (client.Traffic{}) { // before version 0.8.0, a drive counted only its writes as the primary
		f.stored = client.Traffic{Writes: f.traffic.Writes, WrittenBytes: f.traffic.WrittenBytes}
	}
	f.node = string(r.field())
	f.outages = r.outages()
	f.private = PrivateCopy{Image: string(r.field()), User: string(r.field())}
	return f
}

func (r *reader) outages() (all []Outage) {
	for count := r.number(); count > 0 && len(*r) > 0; count-- {
		o := Outage{Kind: OutageKind(r.number()), From: time.UnixMilli(int64(r.number()))}
		o.To = o.From.Add(time.Duration(r.number()) * time.Millisecond)
		o.Repeated = r.number() == 1
		all = append(all, o)
	}
	return all
}

func (r *reader) timings() latency.Timings {
	t := latency.Timings{Total: r.number(), Waiting: r.number()}
	count := r.number()
	count = min(count, uint64(len(*r)))
	if count > 0 {
		t.Counts = make(map[uint64]uint64, count)
	}
	for range count {
		bound := r.number()
		t.Counts[bound] = r.number()
	}
	return t
}
