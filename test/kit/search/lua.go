package search

import (
	"regexp"
	"strings"
)

const (
	luaComment    = `--\[\[(?s:.*?)\]\]|--.*`
	luaString     = `"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'|\[\[(?s:.*?)\]\]`
	luaAliasValue = `(?:require "[\w.]+"|\w+(?:\.\w+)+|\d+)`
	luaAlias      = `(?m:^ *local \w+(?:, \w+)* = ` + luaAliasValue + `(?:, ` + luaAliasValue + `)* *$)`
)

// StripLuaComments returns Lua source without its comments.
func StripLuaComments(source string) string {
	return regexp.MustCompile(luaComment+`|(`+luaString+`)`).ReplaceAllString(source, "$1")
}

// NormalizeLua removes the comments from Lua source, and replaces each use of a local alias with what it stands for: a module, a field,
// or a number that is declared at the top level. After `local x = require "a.b"`, the call x.f() becomes a.b.f().
//
// It knows no scopes: an alias holds until the next alias of the same name.
func NormalizeLua(source string) string {
	aliases := map[string]string{}
	tokens := regexp.MustCompile(luaAlias + `|` + luaString + `|\.\.|[.:]?\w+`)
	return tokens.ReplaceAllStringFunc(StripLuaComments(source), func(token string) string {
		if value, isAlias := aliases[token]; isAlias {
			return value
		}
		declaration, isDeclaration := strings.CutPrefix(strings.TrimSpace(token), "local ")
		if !isDeclaration {
			return token
		}
		nameList, valueList, _ := strings.Cut(declaration, " = ")
		names, values := strings.Split(nameList, ", "), strings.Split(valueList, ", ")
		for i, value := range values[:min(len(names), len(values))] {
			table, field, _ := strings.Cut(value, ".")
			switch {
			case strings.HasPrefix(value, "require "):
				value = strings.Trim(strings.TrimPrefix(value, "require "), `"`)
			case field == "" && token[0] == ' ':
				continue // A number inside a function is a variable rather than a constant.
			case field != "" && aliases[table] != "":
				value = aliases[table] + "." + field
			}
			aliases[names[i]] = value
		}
		return token
	})
}
