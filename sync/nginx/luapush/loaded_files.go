package luapush

import (
	"context"
	"net/http"
)

// LoadedFiles are the programs and libraries of the running proxy, by path.
type LoadedFiles struct {
	// Binaries are nginx, its modules and its shared libraries. The value is true if the file has since been replaced or deleted.
	Binaries map[string]bool `json:"binaries"`
	// LuaLibraries has the CRC-32 that each file had when nginx loaded it.
	LuaLibraries map[string]uint32 `json:"luaLibraries"`
	// Authorities are the bundles and folders of the host's CAs. The value is true if the content has changed since a worker loaded it.
	Authorities map[string]bool `json:"authorities,omitempty"`
}

func (c *Client) LoadedFiles(ctx context.Context) (LoadedFiles, error) {
	var files LoadedFiles
	response, err := c.call(ctx, controlRequest{method: http.MethodGet, path: "/v1/files"})
	if err == nil {
		err = decodeResponse(response, "GET /v1/files", &files)
	}
	return files, err
}
