package statelog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"strconv"

	"headgate/gateway/luastate"
)

// The state log stores the updates ("pushes") that the daemon has sent to nginx, so that nginx can restore its routes after a restart.
//
//	file  = magic, push...
//	push  = batch...          the last batch has flagLast
//	batch = header, record... integers are big-endian
//
// The state consists of bodies and pointers. A body is a JSON object, keyed by its hash. A pointer is a name that refers to a body's hash.
// A record adds or removes one body or pointer, or commits the push's revision number. The first record of a push has the schema version.
//
// For example, a push that changes a host adds the new body, points "host/shop.test" to it, commits, and removes the old body.

const (
	magic      = "HGSTATE1" // the signature at the start of the file
	batchMagic = "HGB1"
	// A batch header consists of batchMagic, flags (uint32), revision (uint64), payload length (uint32) and CRC-32.
	batchFlagsOffset    = 4
	batchRevisionOffset = 8
	batchLengthOffset   = 16
	batchChecksumOffset = 20
	batchHeaderBytes    = 24
	flagLast            = uint32(1) // marks the last batch of a push
	// maxPayloadBytes limits the payload of a batch, unless a single record is larger.
	maxPayloadBytes = 1 << 20
	// largestRecordBytes is the size of the largest possible record. The reader treats a longer payload as corruption.
	largestRecordBytes = luastate.RecordHeaderBytes + luastate.MaxKeyBytes + luastate.MaxValueBytes
	// hashBytes is the length of a body's hash, which is written as hexadecimal digits.
	hashBytes = 32
)

// IncompatibleError means that the file is not a state log, or that it has another schema version.
type IncompatibleError struct {
	// Reason describes the mismatch.
	Reason string
}

// Error implements error.
func (e *IncompatibleError) Error() string {
	return "not a state log of this version: " + e.Reason
}

// bodyBytes returns the size of a body's record in the file.
func bodyBytes(hash string, size int) int64 {
	return int64(luastate.RecordHeaderBytes + len(hash) + size)
}

// pointerBytes returns the size of a pointer's record in the file.
func pointerBytes(name string) int64 {
	return int64(luastate.RecordHeaderBytes + len(name) + hashBytes)
}

// liveBytes returns the total size of the records that are needed to store the given state.
func liveBytes(pointers map[string]string, bodies map[string]bodyLocation) int64 {
	var n int64
	for name := range pointers {
		n += pointerBytes(name)
	}
	for hash, location := range bodies {
		n += bodyBytes(hash, location.size)
	}
	return n
}

// encodedPush is a push in the file format.
type encodedPush struct {
	bytes       []byte
	bodyOffsets map[string]int64 // hash → offset of the body within bytes
}

// encode returns a push in the form in which it is appended to an existing log file.
func encode(revision uint64, records []luastate.Record) encodedPush {
	schema := schemaRecord()
	payloadBytes := schema.Len()
	bodyCount := 0
	for _, r := range records {
		payloadBytes += r.Len()
		if r.Op == luastate.OpBody {
			bodyCount++
		}
	}
	const noPrefix = "" // The file already begins with the magic.
	w := newWriter(noPrefix, revision, payloadBytes, bodyCount)
	w.add(schema)
	for _, r := range records {
		w.add(r)
	}
	return w.finish()
}

// schemaRecord returns the record with the schema version, which has the form of a body with a reserved key.
func schemaRecord() luastate.Record {
	return luastate.Record{Op: luastate.OpBody, Key: luastate.SchemaKey, Value: strconv.AppendInt(nil, luastate.Schema, 10)}
}

// writer builds the batches of one push.
type writer struct {
	revision    uint64
	out         []byte
	batchStart  int // offset of the current batch's header in out
	bodyOffsets map[string]int64
}

// newWriter starts a push whose output begins with prefix. It allocates the whole buffer up front, because growing a buffer to 10 MB
// would produce more than 10 MB of garbage.
func newWriter(prefix string, revision uint64, payloadBytes, bodyCount int) *writer {
	// To estimate the number of headers, assume that all batches except the last are at least half full.
	batches := 2*(payloadBytes/maxPayloadBytes) + 1
	capacity := len(prefix) + payloadBytes + batches*batchHeaderBytes
	w := &writer{revision: revision, out: append(make([]byte, 0, capacity), prefix...), bodyOffsets: make(map[string]int64, bodyCount)}
	w.beginBatch()
	return w
}

// beginBatch reserves space for the header of a new batch. endBatch fills in the header later.
func (w *writer) beginBatch() {
	w.batchStart = len(w.out)
	w.out = append(w.out, make([]byte, batchHeaderBytes)...)
}

// add appends a record, and starts a new batch first if the record does not fit into the current one.
func (w *writer) add(r luastate.Record) {
	size := r.Len()
	payloadSoFar := len(w.out) - w.batchStart - batchHeaderBytes
	if payloadSoFar > 0 && payloadSoFar+size > maxPayloadBytes {
		w.endBatch(0) // no flagLast, because another batch follows
		w.beginBatch()
	}
	w.out = luastate.AppendRecord(w.out, r)
	if r.Op == luastate.OpBody {
		if _, exists := w.bodyOffsets[r.Key]; !exists {
			w.bodyOffsets[r.Key] = int64(len(w.out) - len(r.Value)) // The value is the last part of the record.
		}
	}
}

// endBatch fills in the header of the current batch.
func (w *writer) endBatch(flags uint32) {
	batch := w.out[w.batchStart:]
	copy(batch, batchMagic)
	binary.BigEndian.PutUint32(batch[batchFlagsOffset:], flags)
	binary.BigEndian.PutUint64(batch[batchRevisionOffset:], w.revision)
	binary.BigEndian.PutUint32(batch[batchLengthOffset:], uint32(len(batch)-batchHeaderBytes))
	binary.BigEndian.PutUint32(batch[batchChecksumOffset:], checksum(batch))
}

// checksum returns the CRC-32 of a batch's flags, revision, length and payload.
func checksum(batch []byte) uint32 {
	headerSum := crc32.ChecksumIEEE(batch[batchFlagsOffset:batchChecksumOffset])
	return crc32.Update(headerSum, crc32.IEEETable, batch[batchHeaderBytes:])
}

func (w *writer) finish() encodedPush {
	w.endBatch(flagLast)
	return encodedPush{bytes: w.out, bodyOffsets: w.bodyOffsets}
}

// replayedLog is the state that results from replaying a log file.
type replayedLog struct {
	pointers   map[string]string       // name → hash of a body
	bodies     map[string]bodyLocation // hash → position of the body in the file
	revision   uint64
	validBytes int64 // offset after the last complete push; 0 if the magic is incomplete
	fileSize   int64
}

// readLog replays all complete pushes of f. It stops without an error at the first truncated or corrupt push.
// It returns only I/O errors and *IncompatibleError.
func readLog(f *os.File) (replayedLog, error) {
	info, err := f.Stat()
	if err != nil {
		return replayedLog{}, err
	}
	return readFrom(f, info.Size())
}

func readFrom(r io.ReaderAt, fileSize int64) (replayedLog, error) {
	replayed := replayedLog{pointers: make(map[string]string), bodies: make(map[string]bodyLocation), fileSize: fileSize}
	head := make([]byte, min(int64(len(magic)), fileSize))
	if _, err := r.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return replayed, err
	}
	if magic[:len(head)] != string(head) { // head is shorter than the magic if the file is.
		return replayed, &IncompatibleError{Reason: "it does not begin with " + magic}
	}
	if len(head) < len(magic) { // a crash has left only a part of the magic, which counts as an empty log
		return replayed, nil
	}
	replayed.validBytes = int64(len(magic))
	for {
		push, err := readPush(r, replayed.validBytes, fileSize)
		if errors.Is(err, errNoCompletePush) { // The regular end of the file gives this error too.
			return replayed, nil
		}
		if err != nil {
			return replayed, err
		}
		if applied := replayed.apply(push); !applied {
			return replayed, nil
		}
	}
}

// errNoCompletePush means that no complete push follows: the file ends there, or the push is truncated or corrupt.
var errNoCompletePush = errors.New("no whole push")

// parsedPush is a push that was read from the file. It has only the locations of the bodies, not their data.
type parsedPush struct {
	revision  uint64
	records   []parsedRecord
	end       int64 // file offset after the push
	commits   int   // number of commit records; must be 1
	hasSchema bool
}

type parsedRecord struct {
	op     luastate.Op
	key    string
	hash   string // for OpPointer: the hash of the body
	offset int64  // for OpBody: the file offset of the body
	size   int
}

// readPush reads the batches of the push that begins at offset. They must all have the same revision, and contain one commit record.
func readPush(r io.ReaderAt, offset, fileSize int64) (parsedPush, error) {
	var p parsedPush
	for first := true; ; first = false {
		payload, flags, revision, err := readBatch(r, offset, fileSize)
		if err != nil {
			return p, err
		}
		if !first && revision != p.revision {
			return p, errNoCompletePush
		}
		p.revision = revision
		if err := p.parseBatch(payload, offset+batchHeaderBytes); err != nil {
			return p, err
		}
		offset += int64(batchHeaderBytes + len(payload))
		if flags&flagLast != 0 {
			if p.commits != 1 {
				return p, errNoCompletePush
			}
			p.end = offset
			return p, nil
		}
	}
}

func readBatch(r io.ReaderAt, offset, fileSize int64) (payload []byte, flags uint32, revision uint64, err error) {
	if fileSize-offset < batchHeaderBytes {
		return nil, 0, 0, errNoCompletePush
	}
	var header [batchHeaderBytes]byte
	if _, err := r.ReadAt(header[:], offset); err != nil && !errors.Is(err, io.EOF) {
		return nil, 0, 0, err
	}
	flags = binary.BigEndian.Uint32(header[batchFlagsOffset:])
	hasUnknownFlags := flags&^flagLast != 0
	if string(header[:len(batchMagic)]) != batchMagic || hasUnknownFlags {
		return nil, 0, 0, errNoCompletePush
	}
	length := int64(binary.BigEndian.Uint32(header[batchLengthOffset:]))
	bytesLeft := fileSize - offset - batchHeaderBytes
	if length > largestRecordBytes || length > bytesLeft { // a payload exceeds maxPayloadBytes only if it is a single record
		return nil, 0, 0, errNoCompletePush
	}
	batch := make([]byte, batchHeaderBytes+length)
	if _, err := r.ReadAt(batch, offset); err != nil && !errors.Is(err, io.EOF) {
		return nil, 0, 0, err
	}
	if checksum(batch) != binary.BigEndian.Uint32(header[batchChecksumOffset:]) {
		return nil, 0, 0, errNoCompletePush
	}
	return batch[batchHeaderBytes:], flags, binary.BigEndian.Uint64(header[batchRevisionOffset:]), nil
}

// checkSchemaRecord verifies that the first record of a push names this version's schema.
func checkSchemaRecord(rec luastate.Record) error {
	if rec.Op != luastate.OpBody || rec.Key != luastate.SchemaKey {
		return &IncompatibleError{Reason: "a push does not begin with its schema"}
	}
	if string(rec.Value) != strconv.Itoa(luastate.Schema) {
		return &IncompatibleError{Reason: fmt.Sprintf("its schema is %.20q, this version's is %d", rec.Value, luastate.Schema)}
	}
	return nil
}

// parseBatch adds the records of one batch to p. offset is the position of the payload in the file.
func (p *parsedPush) parseBatch(payload []byte, offset int64) error {
	rest := payload
	for len(rest) > 0 {
		rec, after, err := luastate.ParseRecord(rest)
		if err != nil {
			return errNoCompletePush
		}
		rest = after
		if !p.hasSchema { // this is the first record of the push
			if err := checkSchemaRecord(rec); err != nil {
				return err
			}
			p.hasSchema = true
			continue
		}
		parsed := parsedRecord{op: rec.Op, key: rec.Key, size: len(rec.Value)}
		switch rec.Op {
		case luastate.OpBody:
			recordEnd := offset + int64(len(payload)-len(rest))
			parsed.offset = recordEnd - int64(len(rec.Value)) // The value is the last part of the record.
		case luastate.OpPointer:
			parsed.hash = string(rec.Value)
		case luastate.OpRevision: // the commit record
			if string(rec.Value) != strconv.FormatUint(p.revision, 10) {
				return errNoCompletePush
			}
			p.commits++
		case luastate.OpDeletePointer, luastate.OpDeleteBody: // these records need only their key
		default:
			return errNoCompletePush
		}
		p.records = append(p.records, parsed)
	}
	if !p.hasSchema { // The first batch is empty.
		return &IncompatibleError{Reason: "a push does not begin with its schema"}
	}
	return nil
}

// apply replays a push. If the push refers to a missing body, it changes nothing and returns false.
func (replayed *replayedLog) apply(p parsedPush) bool {
	if !replayed.hasAllBodies(p) {
		return false
	}
	for _, r := range p.records {
		switch r.op {
		case luastate.OpBody:
			if _, exists := replayed.bodies[r.key]; !exists {
				replayed.bodies[r.key] = bodyLocation{offset: r.offset, size: r.size}
			}
		case luastate.OpPointer:
			replayed.pointers[r.key] = r.hash
		case luastate.OpDeletePointer:
			delete(replayed.pointers, r.key)
		case luastate.OpDeleteBody:
			delete(replayed.bodies, r.key)
		case luastate.OpRevision: // the revision is set below
		}
	}
	replayed.revision = p.revision
	replayed.validBytes = p.end
	return true
}

// hasAllBodies reports whether every pointer in p refers to an existing body or to a body that p adds.
func (replayed *replayedLog) hasAllBodies(p parsedPush) bool {
	added := make(map[string]bool)
	for _, r := range p.records {
		switch r.op {
		case luastate.OpBody:
			added[r.key] = true
		case luastate.OpPointer:
			if _, exists := replayed.bodies[r.hash]; !exists && !added[r.hash] {
				return false
			}
		case luastate.OpRevision, luastate.OpDeletePointer, luastate.OpDeleteBody: // these records need no body
		}
	}
	return true
}
