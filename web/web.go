// Package web embeds the dashboard. `make generate` builds dist/ from src/; the result is committed, so that building headgate needs
// no Node. The daemon serves it beside the API.
package web

import (
	"embed"
	"io/fs"
)

//go:embed dist
var built embed.FS

// Files has index.html at its root.
func Files() fs.FS {
	files, _ := fs.Sub(built, "dist") // fails only for an invalid name
	return files
}
