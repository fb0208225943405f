package luapush

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"

	"headgate/gateway/luastate"
)

// A worker applies a part without a pause, and its garbage collector works in proportion to the bytes.
const (
	// PartBytes is the largest part of a push, unless one record alone is larger. Even then it stays below the
	// control socket's client_body_buffer_size, so that keys never spill to a temporary file.
	PartBytes = 32 << 10
	// partRecords is the most records in a part.
	partRecords = 128
)

// Push is one change of the proxy's state. Records stand in the contract's order (B, P, R, D, X) and
// hold exactly one R with Revision.
type Push struct {
	// Base is the revision that the records were computed against.
	Base uint64
	// AnyBase takes the place of Base: the records were computed against GET /v1/keys.
	AnyBase  bool
	Revision uint64
	Records  []luastate.Record
}

// Push sends p in parts and returns the revision that the proxy committed. A refusal is a *Refused
// wrapping one of the sentinel errors. After any error the state of the proxy is unknown: read it
// again before the next push.
func (c *Client) Push(ctx context.Context, p Push) (uint64, error) {
	parts := split(p.Records)
	base := strconv.FormatUint(p.Base, 10)
	if p.AnyBase {
		base = "*"
	}
	committed := uint64(0)
	for i, part := range parts {
		a, err := c.call(ctx, request{
			method: http.MethodPut, path: "/v1/state", body: encode(part),
			header: http.Header{
				"Content-Type":        {"application/octet-stream"},
				"X-Headgate-Schema":   {strconv.Itoa(luastate.Schema)},
				"X-Headgate-Pusher":   {c.pusher},
				"X-Headgate-Revision": {strconv.FormatUint(p.Revision, 10)},
				"X-Headgate-Base":     {base},
				"X-Headgate-Part":     {fmt.Sprintf("%d/%d", i+1, len(parts))},
			},
		})
		if err != nil {
			return 0, fmt.Errorf("push revision %d, part %d of %d: %w", p.Revision, i+1, len(parts), err)
		}
		if a.status != http.StatusOK && a.status != http.StatusAccepted {
			return 0, fmt.Errorf("push revision %d, part %d of %d: %w", p.Revision, i+1, len(parts), refusal(a))
		}
		var ack struct {
			Revision uint64 `json:"revision"`
		}
		if err := json.Unmarshal(a.body, &ack); err != nil {
			return 0, fmt.Errorf("push revision %d, part %d of %d: decode the acknowledgement: %w",
				p.Revision, i+1, len(parts), err)
		}
		committed = ack.Revision
	}
	if committed != p.Revision {
		return committed, fmt.Errorf("push revision %d: the proxy acknowledged revision %d", p.Revision, committed)
	}
	return committed, nil
}

// split cuts records into parts.
func split(records []luastate.Record) [][]luastate.Record {
	var parts [][]luastate.Record
	for len(records) > 0 {
		n := 1
		size := records[0].Len()
		for ; n < min(len(records), partRecords) && size+records[n].Len() <= PartBytes; n++ {
			size += records[n].Len()
		}
		parts = append(parts, records[:n])
		records = records[n:]
	}
	return parts
}

func encode(records []luastate.Record) []byte {
	size := 0
	for _, r := range records {
		size += r.Len()
	}
	part := make([]byte, 0, size)
	for _, r := range records {
		part = luastate.AppendRecord(part, r)
	}
	return part
}
