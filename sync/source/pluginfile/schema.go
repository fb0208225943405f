package pluginfile

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/yuin/gopher-lua/ast"

	"headgate/gateway/filter/plugins"
	"headgate/gateway/snapshot"
)

const onlyLiterals = "the schema is read without running the plugin; write it in place, of tables, strings, numbers and booleans only"

func readSchema(written ast.Expr) (*snapshot.PluginField, *Error) {
	table, is := written.(*ast.TableExpr)
	if !is {
		return nil, &Error{Line: written.Line(), Message: onlyLiterals}
	}
	schema := &snapshot.PluginField{Type: "object", Fields: map[string]*snapshot.PluginField{}}
	for _, field := range table.Fields {
		name := keyOf(field)
		f, err := readDescription(field.Value)
		if name == "" || err != nil {
			err = cmp.Or(err, errors.New("write a name for the field"))
			return nil, &Error{Line: field.Value.Line(), Message: fmt.Sprintf("schema.%s: %v", name, err)}
		}
		schema.Fields[name] = f
	}
	return schema, nil
}

func readDescription(written ast.Expr) (f *snapshot.PluginField, err error) {
	value, is := literal(written)
	if !is {
		return nil, errors.New(onlyLiterals)
	}
	text, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	err = decoder.Decode(&f)
	if wrong, is := errors.AsType[*json.UnmarshalTypeError](err); is {
		return nil, fmt.Errorf(`%s cannot be a %s; a field is like { type = "string", required = true }`, cmp.Or(wrong.Field, "it"), wrong.Value)
	} else if err != nil {
		return nil, fmt.Errorf("%s; write type, doc, required, default, enum, min, max, pattern, items or fields", strings.TrimPrefix(err.Error(), "json: "))
	}
	return f, plugins.CheckField(f)
}

// literal gives a constant as a value of encoding/json. An empty table becomes a map.
func literal(written ast.Expr) (value any, is bool) {
	switch e := written.(type) {
	case *ast.TrueExpr:
		return true, true
	case *ast.FalseExpr:
		return false, true
	case *ast.StringExpr:
		return e.Value, true
	case *ast.NumberExpr:
		text := e.Value
		if strings.ContainsAny(text, "xX") { // Go reads hexadecimal only with an exponent
			text += "p0"
		}
		n, err := strconv.ParseFloat(text, 64)
		return n, err == nil
	case *ast.UnaryMinusOpExpr:
		value, _ := literal(e.Expr)
		n, is := value.(float64)
		return -n, is
	case *ast.TableExpr:
		return literalTable(e)
	}
	return nil, false
}

func literalTable(table *ast.TableExpr) (value any, is bool) {
	var list []any
	entries := map[string]any{}
	for _, field := range table.Fields {
		switch value, is := literal(field.Value); {
		case !is, field.Key != nil && keyOf(field) == "":
			return nil, false
		case field.Key == nil:
			list = append(list, value)
		default:
			entries[keyOf(field)] = value
		}
	}
	if len(list) > 0 {
		return list, len(entries) == 0
	}
	return entries, true
}
