// Package web embeds the dashboard, which the daemon serves together with its API.
// `make generate` builds dist/ from src/. The result is committed, so that headgate can be built without Node.js.
package web

import (
	"embed"
	"io/fs"
)

//go:embed dist
var dist embed.FS

// Files returns the dashboard's static files, with index.html at the root.
func Files() fs.FS {
	files, _ := fs.Sub(dist, "dist") // fails only for an invalid name
	return files
}
