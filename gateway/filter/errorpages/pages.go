package errorpages

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/internal/lazyregexp"
)

// PagesKind describes the filter for static error pages, which the block "pages" of an EdgePolicy configures.
func PagesKind() filter.Kind {
	return filter.Kind{
		Prototype:            Pages{},
		Access:               filter.NeverRestricts,
		Module:               "errorpages.pages",
		SkippableInAuthCalls: true,
		Policy:               filter.ReadsBlock("pages", readPages),
		// The name, such as "pages-<hash>", reveals no secret.
		Shared: []filter.Shared{{Prefix: textsPrefix, Prototype: Texts{}, ShowName: true}},
	}
}

// Spec is the block as users write it.
type Spec struct {
	ConfigMap string `json:"configMap" required:"true" doc:"A ConfigMap of at most 64 KiB with keys such as 404.html, 5xx.html and 5xx.json. In a page, ${status} and ${request_id} are replaced."`
}

func (Spec) Doc() string {
	return "Custom pages that replace error responses from pods and from headgate, including those for rejected requests and " +
		"maintenance. The status code does not change."
}

// Pages is the filter that replaces error responses with static pages from a ConfigMap. The proxy keeps the pages in memory.
type Pages struct {
	filter.Origin
	// Pages does not hold the pages themselves. It is the name of the shared Texts object that has them: "pages-<hash>".
	Pages    string         `json:"pages" show:"plain"`
	Statuses model.Statuses `json:"statuses" show:"plain"`

	ConfigMap claim.Ref     `json:"-"`
	Setting   claim.Setting `json:"-"`
}

const textsPrefix = "pages-"

// Texts are the entries of a ConfigMap, sorted by name.
type Texts struct {
	Pages []Page `json:"pages"`
}

// Page is one entry of the ConfigMap, such as "404.html".
type Page struct {
	Name string `json:"name" show:"plain"`
	Text string `json:"text"`
}

func readPages(b *filter.Block, s *Spec) {
	if !annotations.IsObjectName(s.ConfigMap) {
		b.Refuse(".configMap", "%s is not the name of a ConfigMap; write it without a namespace", problem.Quote(s.ConfigMap))
	}
	b.Add(Pages{Origin: b.Origin, ConfigMap: b.Ref(s.ConfigMap), Setting: b.Setting(".configMap")})
}

func (Pages) Kind() string { return "pages" }

func (Pages) Optional() bool { return true }

func (p Pages) Resolve(env *filter.Env) (filter.Filter, error) {
	configMap, err := env.LargeConfigMap(p.ConfigMap, p.Setting)
	if err != nil {
		return nil, err
	}
	var texts Texts
	var statuses []int
	warn := func(key, message string) {
		env.Warn(p.Setting, problem.InvalidConfigMap, fmt.Sprintf("the key %s of ConfigMap %s %s", problem.Quote(key), configMap.Key, message))
	}
	var unused []string
	for _, key := range slices.Sorted(maps.Keys(configMap.Data)) {
		text := configMap.Data[key]
		covered := statusesOf(key)
		if covered == nil {
			unused = append(unused, key)
			continue
		}
		// ${status} may stand for a bare number, so fill it in before validating.
		if strings.HasSuffix(key, ".json") && !json.Valid([]byte(strings.ReplaceAll(text, "${status}", "500"))) {
			warn(key, "is not valid JSON; it is sent as it is")
		}
		texts.Pages = append(texts.Pages, Page{Name: key, Text: text})
		statuses = append(statuses, covered...)
	}
	const advice = "write keys such as 404.html, 5xx.html or 5xx.json"
	if texts.Pages == nil {
		return nil, env.RefuseConfigMap(configMap.Key, p.Setting, "it has no page; "+advice)
	}
	if unused != nil {
		warn(unused[0], "is not used; "+advice)
	}
	textsName := textsPrefix + filter.Hash(filter.Encode(texts))
	env.Share(textsName, func() any { return texts })
	p.Pages = textsName
	p.Statuses = model.NewStatuses(statuses)
	return p, nil
}

var pageName = lazyregexp.New(`^([45](?:\d\d|xx))\.(?:html|json)$`)

// "4xx" and "5xx" cover only the registered status codes, because each status needs a location in nginx.conf.
func statusesOf(key string) []int {
	parts := pageName.FindStringSubmatch(key)
	if parts == nil {
		return nil
	}
	statusText := parts[1]
	switch statusText {
	case "4xx":
		return []int{
			400, 401, 402, 403, 404, 405, 406, 407, 408, 409, 410, 411, 412, 413, 414, 415, 416, 417, 421, 422, 423, 424, 425,
			426, 428, 429, 431, 451,
		}
	case "5xx":
		return []int{500, 501, 502, 503, 504, 505, 506, 507, 508, 510, 511}
	default:
		if status, _ := strconv.Atoi(statusText); model.IsErrorStatus(status) {
			return []int{status}
		}
	}
	return nil
}

func (p Pages) Fit(env *filter.Env) (filter.Filter, error) {
	route := env.Route
	if env.Path.GRPC || route.RespondsItself() {
		return nil, nil
	}
	// Profile.ErrorPages lists the statuses that have pages. nginx always uses the pages for the gateway's own errors, and with
	// Profile.InterceptErrors for the backend's errors too. If a route already has pages but lacks that flag, the annotation
	// disable-proxy-intercept-errors has turned it off. The flag applies to all statuses of the route, so it must then stay off.
	gatewayErrorsOnly := route.Profile.ErrorPages != "" && !route.Profile.InterceptErrors
	overHTTP2 := route.Profile.Protocol == model.ProtocolGRPC || route.Profile.Protocol == model.ProtocolGRPCS
	route.Profile.ErrorPages = model.NewStatuses(append(route.Profile.ErrorPages.List(), p.Statuses.List()...))
	route.Profile.InterceptErrors = !gatewayErrorsOnly && !overHTTP2
	return p, nil
}

func (p Pages) Describe() filter.Settings {
	return filter.Settings{}.
		Add("pages", "of "+p.Policy).
		Add("statuses with pages", string(p.Statuses)).
		Add("pages.configMap", p.Pages)
}

func (t Texts) Describe() filter.Settings {
	var settings filter.Settings
	for _, page := range t.Pages {
		settings = settings.Add("page "+page.Name, page.Text)
	}
	return settings
}
