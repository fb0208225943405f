package luastate

import (
	"fmt"
	"strings"

	"headgate/gateway/model"
)

// encodeCanaries writes
//
//	{"session", "list": [{"upstream", "header", "value", "pattern", "cookie", "weight", "total", "session", "mark", "source"}]}
func encodeCanaries(j *jsonWriter, step model.Canaries) {
	j.nonEmpty("session", step.Session)
	j.field("list").array(len(step.List), func(i int) {
		c := &step.List[i]
		j.object(func() {
			j.field("upstream").text(string(c.Upstream))
			j.nonEmpty("header", c.Header)
			j.nonEmpty("value", c.Value)
			j.nonEmpty("pattern", c.Pattern)
			j.nonEmpty(fieldCookie, c.Cookie)
			j.field("weight").number(int64(c.Weight))
			j.field("total").number(int64(c.Total))
			j.nonEmpty("session", c.Session)
			j.nonEmpty(fieldMark, c.Mark)
			encodeSource(j, c.Source)
		})
	})
}

func describeCanaries(f fields, _ References) settingList {
	w := settingList{}.add("canaries respect the session cookie", read[string](f, "session"), "")
	for _, c := range read[[]fields](f, "list") {
		words := []string{read[string](c, "upstream"), fmt.Sprintf("weight %d of %d", read[int](c, "weight"), read[int](c, "total"))}
		for _, name := range []string{"header", "value", "pattern", fieldCookie, "session", fieldMark} {
			if text := read[string](c, name); text != "" {
				words = append(words, fmt.Sprintf("%s %q", name, text))
			}
		}
		source := read[[]string](c, fieldSource)
		w = w.add(fmt.Sprintf("canary %s %s/%s", at(source, 0), at(source, 1), at(source, 2)), strings.Join(words, ", "), "")
	}
	return w
}
