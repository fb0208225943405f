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

// The state log has this format:
//
//	file  = magic, push...
//	push  = batch...          the last batch has flagLast
//	batch = header, record... integers are big-endian
//
// A record adds or removes one body or pointer, or commits the push's revision number. The first record of a push has the schema version.

const (
	magic      = "HGSTATE1"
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
	Reason string
}

func (e *IncompatibleError) Error() string {
	return "not a state log of this version: " + e.Reason
}

func bodyBytes(hash string, size int) int64 {
	return int64(luastate.RecordHeaderBytes + len(hash) + size)
}

func pointerBytes(name string) int64 {
	return int64(luastate.RecordHeaderBytes + len(name) + hashBytes)
}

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

type encodedPush struct {
	bytes       []byte
	bodyOffsets map[string]int64 // hash → offset of the body within bytes
}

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

type writer struct {
	revision    uint64
	out         []byte
	batchStart  int // offset of the current batch's header in out
	bodyOffsets map[string]int64
}

// newWriter allocates the whole buffer up front, because growing a buffer to 10 MB would produce more than 10 MB of garbage.
func newWriter(prefix string, revision uint64, payloadBytes, bodyCount int) *writer {
	// To estimate the number of headers, assume that all batches except the last are at least half full.
	batches := 2*(payloadBytes/maxPayloadBytes) + 1
	capacity := len(prefix) + payloadBytes + batches*batchHeaderBytes
	w := &writer{revision: revision, out: append(make([]byte, 0, capacity), prefix...), bodyOffsets: make(map[string]int64, bodyCount)}
	w.beginBatch()
	return w
}

func (w *writer) beginBatch() {
	w.batchStart = len(w.out)
	w.out = append(w.out, make([]byte, batchHeaderBytes)...)
}

func (w *writer) add(r luastate.Record) {
	size := r.Len()
	payloadSoFar := len(w.out) - w.batchStart - batchHeaderBytes
	if payloadSoFar > 0 && payloadSoFar+size > maxPayloadBytes {
		w.endBatch(0)
		w.beginBatch()
	}
	w.out = luastate.AppendRecord(w.out, r)
	if r.Op == luastate.OpBody {
		if _, exists := w.bodyOffsets[r.Key]; !exists {
			w.bodyOffsets[r.Key] = int64(len(w.out) - len(r.Value)) // The value is the last part of the record.
		}
	}
}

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
var errNoCompletePush = errors.New("it holds no complete push")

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

// The batches of a push must all have the same revision, and contain one commit record.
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

func checkSchemaRecord(rec luastate.Record) error {
	if rec.Op != luastate.OpBody || rec.Key != luastate.SchemaKey {
		return &IncompatibleError{Reason: "a push does not begin with its schema"}
	}
	if string(rec.Value) != strconv.Itoa(luastate.Schema) {
		return &IncompatibleError{Reason: fmt.Sprintf("its schema is %.20q, this version's is %d", rec.Value, luastate.Schema)}
	}
	return nil
}

// offset is the position of the payload in the file.
func (p *parsedPush) parseBatch(payload []byte, offset int64) error {
	rest := payload
	for len(rest) > 0 {
		rec, after, err := luastate.ParseRecord(rest)
		if err != nil {
			return errNoCompletePush
		}
		rest = after
		if !p.hasSchema {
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
		case luastate.OpRevision:
			if string(rec.Value) != strconv.FormatUint(p.revision, 10) {
				return errNoCompletePush
			}
			p.commits++
		case luastate.OpDeletePointer, luastate.OpDeleteBody:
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

// If the push refers to a missing body, apply changes nothing and returns false.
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
		case luastate.OpRevision:
		}
	}
	replayed.revision = p.revision
	replayed.validBytes = p.end
	return true
}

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
		case luastate.OpRevision, luastate.OpDeletePointer, luastate.OpDeleteBody:
		}
	}
	return true
}
