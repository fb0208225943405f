package explain

import (
	"cmp"
	"regexp"
	"strings"

	"headgate/gateway/model"
)

var unusualInHeaderName = regexp.MustCompile(`[^A-Za-z0-9_-]`)

// hintAtDroppedHeaders names the request headers that nginx drops without a trace, and the setting that lets each pass.
func (e *explainer) hintAtDroppedHeaders() {
	settings := cmp.Or(e.Settings.HTTP, model.DefaultHTTP())
	if settings.InvalidHeaders {
		return
	}
	for _, line := range e.asked.header {
		switch name, _, _ := strings.Cut(line, ":"); {
		case unusualInHeaderName.MatchString(name):
			e.hint("the header %q is dropped because of its name; to pass it on, set headers.ignoreInvalid: false in headgate.yaml", name)
		case strings.Contains(name, "_") && !settings.Underscores:
			e.hint("the header %q is dropped because of its name; to pass it on, set headers.underscores: true in headgate.yaml", name)
		}
	}
}
