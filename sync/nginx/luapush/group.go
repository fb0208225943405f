package luapush

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

const groupPath = "/v1/group"

// TakeRecords removes the records that the workers have queued for the other hosts, and returns them in the format of records.lua, with the
// number of batches that the proxy has dropped since the last call.
func (c *Client) TakeRecords(ctx context.Context) ([]byte, uint64, error) {
	return c.take(ctx, groupPath)
}

// PutRecords brings the records of another host. hosts is how many are counting at present.
func (c *Client) PutRecords(ctx context.Context, records []byte, hosts int) error {
	a, err := c.call(ctx, request{method: http.MethodPut, path: fmt.Sprint(groupPath, "?hosts=", hosts), body: records})
	if err != nil {
		return err
	}
	return decode(a, "PUT "+groupPath, new(struct{}))
}

// ListRecords returns a page of the ticket keys and quotas that the proxy knows, without those of some origins, and the proxy's own origin.
// The first cursor and the last next are "".
func (c *Client) ListRecords(ctx context.Context, cursor string, skip []string) (records []byte, origin, next string, err error) {
	query := url.Values{"cursor": {cursor}, "skip": {strings.Join(skip, ",")}}
	a, err := c.call(ctx, request{method: http.MethodGet, path: groupPath + "?" + query.Encode()})
	if err != nil {
		return nil, "", "", err
	}
	if a.status != http.StatusOK {
		return nil, "", "", fmt.Errorf("GET %s: %w", groupPath, refusal(a))
	}
	head, records, _ := bytes.Cut(a.body, []byte("\n"))
	origin, next, _ = strings.Cut(string(head), " ")
	return records, origin, next, nil
}
