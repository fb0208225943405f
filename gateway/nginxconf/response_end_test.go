package nginxconf

import (
	"testing"

	"headgate/gateway/model"
)

func TestResponsesEndEarlyOnlyIfNothingChangesTheBody(t *testing.T) {
	http2 := &model.Listener{Scheme: model.HTTPS, HTTP2: true}
	for name, c := range map[string]struct {
		listener *model.Listener
		profile  profile
		include  Context
		want     bool
	}{
		"HTTP/2":             {listener: http2, want: true},
		"filters":            {listener: http2, profile: profile{Profile: model.Profile{Steps: true}}, want: true},
		"an internal server": {},
		"only HTTP/1.1":      {listener: &model.Listener{Scheme: model.HTTPS}},
		"buffering":          {listener: http2, profile: profile{Profile: model.Profile{Buffering: true}}},
		"a body filter":      {listener: http2, profile: profile{Profile: model.Profile{BodyFilter: true}}},
		"a firewall":         {listener: http2, profile: profile{resolvedFirewall: &firewall{}}},
		"an http include":    {listener: http2, include: HTTPContext},
		"a server include":   {listener: http2, include: ServerContext},
		"a location include": {listener: http2, include: LocationContext},
	} {
		var w writer
		conf{listener: c.listener, includes: map[Context][]path{c.include: {{"/a.conf"}}}}.writeResponseEndFilter(&w, c.profile)
		if got := len(w.bytes()) > 0; got != c.want {
			t.Errorf("with %s, the filter is written: %t", name, got)
		}
	}
}
