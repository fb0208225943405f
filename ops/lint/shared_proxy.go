package lint

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"headgate/config"
	"headgate/gateway/admission"
	"headgate/gateway/model"
)

// RunEach is Run for several sets of files, which share one nginx. It starts another only if that one fails, as it does with the invalid
// settings of one set or at the end of its time limit, so that the other sets are still checked. It may ask repeatedly for a set's files.
func RunEach(ctx context.Context, sets int, filesOf func(set int) []File, options Options, now time.Time) []Report {
	type proxyRequest struct {
		set    int
		config config.Config
	}
	withProxy := options.WithProxy
	reports := make([]Report, sets)
	var pending []proxyRequest
	for set := range sets {
		if withProxy != nil {
			options.WithProxy = func(_ context.Context, c config.Config, _ func(admission.Proxy)) error {
				pending = append(pending, proxyRequest{set, c})
				return errors.ErrUnsupported // This report is replaced below.
			}
		}
		reports[set] = Run(ctx, filesOf(set), options, now)
	}
	runAgain := func(set int, give func(use func(admission.Proxy)) error) {
		options.WithProxy = func(_ context.Context, _ config.Config, use func(admission.Proxy)) error { return give(use) }
		reports[set] = Run(ctx, filesOf(set), options, now)
	}
	for len(pending) > 0 {
		first, started := pending[0], false
		err := withProxy(ctx, first.config, func(proxy admission.Proxy) {
			started = true
			shared := &sharedProxy{Proxy: proxy}
			for ; len(pending) > 0; pending = pending[1:] {
				shared.failed = false
				runAgain(pending[0].set, func(use func(admission.Proxy)) error { use(shared); return nil })
				if shared.failed && pending[0].set != first.set {
					return
				}
			}
		})
		if !started {
			pending = slices.DeleteFunc(pending, func(r proxyRequest) bool {
				failsAlike := r.set == first.set || reflect.DeepEqual(r.config, first.config)
				if failsAlike {
					runAgain(r.set, func(func(admission.Proxy)) error { return err })
				}
				return failsAlike
			})
		}
	}
	return reports
}

// sharedProxy saves the runs of "nginx -t" for the overlays of one base, which mostly have the same settings.
type sharedProxy struct {
	admission.Proxy
	recent []settingsTest // the newest first
	failed bool           // set if nginx could not run a check
}

type settingsTest struct {
	tested  *model.Model
	refused map[string]string
}

func (s *sharedProxy) CheckRegexes(ctx context.Context, patterns []string) (map[string]string, error) {
	errorByPattern, err := s.Proxy.CheckRegexes(ctx, patterns)
	s.failed = s.failed || err != nil
	return errorByPattern, err
}

func (s *sharedProxy) TestSettings(ctx context.Context, m *model.Model) (map[string]string, error) {
	const maxRemembered = 16
	for _, earlier := range s.recent {
		if reflect.DeepEqual(earlier.tested, m) {
			return earlier.refused, nil
		}
	}
	refused, err := s.Proxy.TestSettings(ctx, m)
	s.failed = s.failed || err != nil
	if err == nil {
		s.recent = append([]settingsTest{{m, refused}}, s.recent[:min(len(s.recent), maxRemembered-1)]...)
	}
	return refused, err
}
