package upstream

import (
	"strconv"

	"headgate/gateway/claim"
	"headgate/gateway/model"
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
	port, err := strconv.ParseUint(id.Port(), 10, 16)
	if err != nil || id.IsURL() {
		return Ref{}, false
	}
	ref = Ref{Service: claim.ServiceOf(id), Port: uint16(port)}
	if id.IsStream() {
		ref.Variant = id.Variant()
	}
	return ref, true
}
