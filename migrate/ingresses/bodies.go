package ingresses

import (
	"cmp"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// noteRequestBodies warns that an HTTPRoute lacks two defaults of an Ingress: request buffering and a body size limit. The notes do
// not name the Ingress, so each appears only once in the report. If an annotation sets either value, it is reported as not translated.
func (t *translation) noteRequestBodies(p path) {
	settings := cmp.Or(p.Settings.Proxying, &claim.Proxying{}) // the path's proxy annotations; a nil field is not set
	// An Ingress buffers by default, unless an annotation turns that off, or its backend protocol always streams, as gRPC does.
	bufferingIsOn := settings.RequestBuffering == nil || *settings.RequestBuffering
	backend := model.Profile{Protocol: settings.Protocol}
	if bufferingIsOn && !backend.StreamsRequestBody() {
		t.Notes = append(t.Notes, "request bodies are no longer buffered, so pods get chunked bodies and slow uploads; "+
			"for servers such as gunicorn, attach an EdgePolicy with proxy: {bufferRequests: true}")
	}
	if settings.MaxBody == nil {
		t.Notes = append(t.Notes, "the body size limit of Ingresses (maxBodySize, 1 MiB by default) does not apply to routes; "+
			"to keep it, attach an EdgePolicy with proxy: {maxBodySize: 1MiB}")
	}
}
