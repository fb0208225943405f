package luastate

import (
	"fmt"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// The JSON fields of a route's closings. A closing makes a route reject the requests that another rule protects. For example, a public
// route for "/" must not serve "/admin" without the login that the rule for "/admin" requires.
const (
	fieldClosings      = "closings"
	fieldClosingHost   = "host"
	fieldClosingPort   = "port"
	fieldClosingExcept = "except"
)

// encodeRejectedRequests writes the closings for the proxy's Lua code. Each becomes a JSON object with:
//   - the path and the conditions of the protecting rule, such as the prefix /admin
//   - "host" and "port", if the closing is limited to one hostname or port
//   - "except": the paths and conditions of the rules that take precedence over the protecting rule, such as /admin/public
//   - "source": the kind, namespace and name of the object that has the protecting rule
func encodeRejectedRequests(j *jsonWriter, closings []model.Closing) {
	if len(closings) == 0 {
		return
	}
	encodeMatch := func(m model.Match) {
		encodePath(j, m.Path)
		encodeConditions(j, m.When)
	}
	j.field(fieldClosings).array(len(closings), func(i int) {
		c := &closings[i]
		j.object(func() {
			encodeMatch(c.Match)
			j.fieldIfNotEmpty(fieldClosingHost, string(c.Host))
			if c.Port != 0 {
				j.field(fieldClosingPort).number(int64(c.Port))
			}
			j.field(fieldClosingExcept).array(len(c.Except), func(k int) {
				j.object(func() { encodeMatch(c.Except[k]) })
			})
			encodeSource(j, c.For) // the object that requires the access check
		})
	})
}

// describeRejectedRequests turns the encoded closings of a route into a human-readable setting. read decodes one field of a JSON object.
func describeRejectedRequests(route fields) filter.Settings {
	var texts []string
	for _, f := range read[[]fields](route, fieldClosings) {
		c := model.Closing{Host: read[model.HostName](f, fieldClosingHost), Port: read[uint16](f, fieldClosingPort), Match: readMatch(f)}
		for _, except := range read[[]fields](f, fieldClosingExcept) {
			c.Except = append(c.Except, readMatch(except))
		}
		source := read[[]string](f, fieldSource)
		kind, namespace, name := elementAt(source, 0), elementAt(source, 1), elementAt(source, 2)
		texts = append(texts, fmt.Sprintf("%s (protected by %s %s/%s)", &c, kind, namespace, name))
	}
	const noDefault = ""
	return filter.Settings{}.Add("answers 503 for", strings.Join(texts, "; "), noDefault)
}
