package luastate

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

type foreignHosts model.ForeignHosts

func (f foreignHosts) AppendJSON(buf []byte) []byte {
	buf = append(buf, '{')
	for i, name := range slices.Sorted(maps.Keys(f)) {
		if i > 0 {
			buf = append(buf, ',')
		}
		buf = strconv.AppendBool(append(filter.AppendText(buf, name), ':'), f[name])
	}
	return append(buf, '}')
}

func formatForeignHosts(policies []foreignHosts) string {
	var texts []string
	for _, foreign := range policies {
		texts = append(texts, model.ForeignHosts(foreign).String())
	}
	return strings.Join(texts, "; ")
}
