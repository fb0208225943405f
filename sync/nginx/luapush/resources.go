package luapush

import (
	"context"
	"net/http"
)

// Resources is what the proxy reports about its finite resources.
type Resources struct {
	// Usage is indexed by the kind of resource, and then by its name. Example: Usage["shared-dict"]["metrics"].
	Usage map[string]map[string]Usage `json:"usage"`
	// NoSourcePort is an upstream to which the proxy could not connect in the last minute, for lack of a source port.
	NoSourcePort string `json:"noSourcePort"`
	// DiskFull reports that uploads are being rejected because their disk is full.
	DiskFull bool `json:"diskFull"`
	// DroppedLogLines counts the lines that were lost since nginx started.
	DroppedLogLines uint64 `json:"droppedLogLines"`
}

// Usage describes one resource.
type Usage struct {
	Used  int64 `json:"used"`
	Limit int64 `json:"limit"`
	// Refused reports that traffic was recently rejected for lack of this resource.
	Refused bool `json:"refused"`
	// Users holds the amounts of the largest consumers, by their names.
	Users map[string]int64 `json:"users"`
}

// Resources returns the proxy's report of the resources that it uses.
func (c *Client) Resources(ctx context.Context) (Resources, error) {
	var resources Resources
	response, err := c.call(ctx, controlRequest{method: http.MethodGet, path: "/v1/resources"})
	if err == nil {
		err = decodeResponse(response, "GET /v1/resources", &resources)
	}
	return resources, err
}
