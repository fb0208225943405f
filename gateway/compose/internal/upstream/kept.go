package upstream

import (
	"strconv"
	"strings"

	"headgate/gateway/compose/internal/core"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Keep replaces the upstreams that are built even if no route uses them. For a variant with its own balancing settings, which only its
// route knows, it builds the plain upstream of the same port. It ignores the upstreams of URLs.
func (st *Stage) Keep(ids []model.UpstreamID) {
	previous := st.kept
	st.kept = nil
	for _, id := range ids {
		if ref, isService := parseID(id); isService {
			st.Use(ref, nil)
			st.kept = append(st.kept, ref)
		}
	}
	for _, ref := range previous {
		st.Release(ref)
	}
}

func parseID(id model.UpstreamID) (ref Ref, isService bool) {
	path, variant, _ := strings.Cut(string(id), "#")
	parts := strings.Split(path, "/")
	if len(parts) != 3 || strings.HasPrefix(variant, core.ByURL) {
		return Ref{}, false
	}
	port, err := strconv.ParseUint(parts[2], 10, 16)
	ref = Ref{Service: snapshot.Key{Namespace: parts[0], Name: parts[1]}, Port: uint16(port), Variant: variant}
	if !ref.isStream() {
		ref.Variant = ""
	}
	return ref, err == nil
}
