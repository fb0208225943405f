package proxying

import (
	"reflect"
	"testing"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/blocktest"
	"headgate/gateway/model"
)

// tuned is a fake filter.World that records the proxy settings that the filter applies.
type tuned struct {
	filter.World
	with claim.Proxying
}

func (w *tuned) Tune(p *claim.Proxying) { w.with = *p }

// A policy that sets every field is applied to different routes. Explicit annotations take precedence over it, but defaults do not.
func TestWhoWins(t *testing.T) {
	f := blocktest.Read(t, Kind(), `{maxBodySize: "0", idleTimeout: 1h, bufferRequests: false, headerBuffer: 64KiB}`).Filters[0].(Filter)
	all := claim.Proxying{MaxBody: new(int64(0)), Send: time.Hour, Read: time.Hour, RequestBuffering: new(false), BufferSize: 64}
	own := &claim.Proxying{MaxBody: new(int64(5)), Read: time.Second, RequestBuffering: new(true), BufferSize: 40}
	buffered := all
	buffered.RequestBuffering = nil
	for name, c := range map[string]struct {
		rule, streams bool
		settings      claim.Settings
		want          claim.Proxying
	}{
		"a plain Ingress": {want: all},
		"ingressDefaults": {settings: claim.Settings{Proxying: &claim.Proxying{RequestBuffering: new(true), BufferSize: 40}}, want: all},
		"annotations": {
			settings: claim.Settings{Proxying: own, OwnBuffering: true, OwnBuffers: true},
			want:     claim.Proxying{MaxBody: own.MaxBody, Send: time.Hour, Read: time.Second},
		},
		"the defaults of a rule":           {rule: true, streams: true, settings: claim.Settings{Proxying: own}, want: all},
		"a rule that needs the whole body": {rule: true, want: buffered},
	} {
		w := &tuned{}
		pushed, err := f.Fit(&filter.Env{
			World: w, Claim: &claim.Claim{Derived: c.rule}, Path: &claim.Path{Settings: &c.settings},
			Route: &model.Route{Profile: model.Profile{RequestUnbuffered: c.streams}},
		})
		if pushed != nil || err != nil || !reflect.DeepEqual(w.with, c.want) {
			t.Errorf("%s: %+v, %v, %v; want %+v", name, w.with, pushed, err, c.want)
		}
	}
}

// Each case is an invalid block in YAML, with a part of the expected error.
func TestMistakes(t *testing.T) {
	for text, want := range map[string]string{
		`{maxBodySize: 10m}`:   `spec.proxy.maxBodySize: "10m" is not a size`,
		`{idleTimeout: 0s}`:    "spec.proxy.idleTimeout",
		`{headerBuffer: 2MiB}`: "write from 32KiB to 1MiB",
	} {
		blocktest.Refuses(t, Kind(), text, want)
	}
}
