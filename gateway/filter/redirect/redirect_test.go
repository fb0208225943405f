package redirect

import (
	"testing"

	"headgate/gateway/filter"
	"headgate/gateway/filter/rewrite"
	"headgate/gateway/model"
	"headgate/test/filtertest"
)

func TestPushed(t *testing.T) {
	f := Filter{Status: 301, To: "/new", Relative: true, Host: "b.test", URL: &URL{Scheme: model.HTTPS, Host: "c.test", Port: 8, Path: &rewrite.Path{To: "/new", Prefix: new("/old")}}}
	filtertest.Pushes(t, filter.Encode(f), `{"status":301,"to":"/new","host":"b.test","relative":true,"url":{"scheme":"https","host":"c.test","port":"8","path":{"to":"/new","prefix":"/old"}}}`)
}

func TestHostileValues(t *testing.T) {
	grammars := map[string]string{
		"app-root":                filtertest.Space + `/[!-~]+` + filtertest.Space,
		"permanent-redirect":      filtertest.Spaced(`(https?://|\$scheme://|/)[!-~]*`),
		"temporal-redirect":       filtertest.Spaced(`(https?://|\$scheme://|/)[!-~]*`),
		"permanent-redirect-code": filtertest.Number,
		"temporal-redirect-code":  filtertest.Number,
	}
	for _, a := range Kind().Annotations {
		filtertest.Hostile(t, a.Name, a.Example, grammars[a.Name], a.Parse)
	}
}
