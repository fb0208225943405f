package main

import (
	"io/fs"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// inventory counts what a host could accumulate for deleted objects, by names such as "series with a policy".
type inventory map[string]float64

func (h *host) localClient() httpclient.Client {
	return httpclient.Client{HTTP: "127.0.0.1", Dial: dialFrom(h.Namespace)}
}

// provokeRefusal gives the policy of a preview a series in the metrics.
func (h *host) provokeRefusal(t testing.TB, s *site) {
	url := "http://" + previewName(s.newestPreview.Load()-previewCount/2) + ".test/api/"
	product.Eventually(t, func() error { return h.localClient().Get(t.Context(), url).Expect(http.StatusForbidden) })
}

func (h *host) takeInventory(t testing.TB) inventory {
	found := inventory{}
	for line := range strings.Lines(h.localClient().Get(t.Context(), "http://localhost:9790/metrics").Must(t).Body) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		found["series"]++
		if strings.Contains(line, `policy="`) {
			found["series with a policy"]++
		}
		for metric, sign := range map[string]float64{"capacity": 1, "free": -1} {
			if rest, ok := strings.CutPrefix(line, "headgate_proxy_dict_"+metric+`_bytes{dict="`); ok {
				dict, value, _ := strings.Cut(strings.TrimSpace(rest), `"} `)
				bytes, err := strconv.ParseFloat(value, 64)
				product.Must(t, err)
				found["KiB in the dict "+dict] += sign * bytes / 1024
			}
		}
	}
	product.Must(t, filepath.WalkDir(filepath.Join(h.Dir(), "state"), func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			found["state files"]++
		}
		return err
	}))
	return found
}
