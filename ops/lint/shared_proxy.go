package lint

import (
	"context"
	"errors"
	"reflect"
	"time"

	"headgate/config"
	"headgate/gateway/admission"
	"headgate/gateway/model"
)

// RunEach is Run for several sets of files, and starts nginx at most once. It may ask twice for the files of a set.
func RunEach(ctx context.Context, sets int, filesOf func(set int) []File, options Options, now time.Time) []Report {
	withProxy := options.WithProxy
	reports := make([]Report, sets)
	var needProxy []int
	var proxyConfig config.Config
	for set := range sets {
		if withProxy != nil {
			options.WithProxy = func(_ context.Context, c config.Config, _ func(admission.Proxy)) error {
				if len(needProxy) == 0 {
					proxyConfig = c
				}
				needProxy = append(needProxy, set)
				return errors.ErrUnsupported // This report is replaced below.
			}
		}
		reports[set] = Run(ctx, filesOf(set), options, now)
	}
	if len(needProxy) == 0 {
		return reports
	}
	runAgain := func(give func(use func(admission.Proxy)) error) {
		options.WithProxy = func(_ context.Context, _ config.Config, use func(admission.Proxy)) error { return give(use) }
		for _, set := range needProxy {
			reports[set] = Run(ctx, filesOf(set), options, now)
		}
	}
	err := withProxy(ctx, proxyConfig, func(proxy admission.Proxy) {
		shared := &sharedProxy{Proxy: proxy}
		runAgain(func(use func(admission.Proxy)) error { use(shared); return nil })
	})
	if err != nil {
		runAgain(func(func(admission.Proxy)) error { return err })
	}
	return reports
}

// sharedProxy saves the runs of "nginx -t" for the overlays of one base, which mostly have the same settings.
type sharedProxy struct {
	admission.Proxy
	recent []settingsTest // the newest first
}

type settingsTest struct {
	tested  *model.Model
	refused map[string]string
}

func (s *sharedProxy) TestSettings(ctx context.Context, m *model.Model) (map[string]string, error) {
	const maxRemembered = 16
	for _, earlier := range s.recent {
		if reflect.DeepEqual(earlier.tested, m) {
			return earlier.refused, nil
		}
	}
	refused, err := s.Proxy.TestSettings(ctx, m)
	if err == nil {
		s.recent = append([]settingsTest{{m, refused}}, s.recent[:min(len(s.recent), maxRemembered-1)]...)
	}
	return refused, err
}
