package filter

import (
	"cmp"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// DescribeFields lists the fields of a struct that have the tag `setting:"NAME,OPTION"`. The options are:
//
//	secret    the value is a hash, which may be compared but not shown
//	computed  headgate chooses the value, so only its changes are reported
//	omitzero  the setting is listed only if the field is set
//	inline    the settings of the field's own Describe method or tags follow; NAME may be empty
//
// A value is formatted by its String method, if it has one. These tags adjust the result:
//
//	default    the setting's default, which is also shown for the zero value
//	as         the text for every other value, such as "on" for true
//	separator  joins the elements of a list instead of ", "
//	rank       lists the field before those with a higher rank or none, because reordering the fields would change the JSON
//
// Adjacent fields may share a NAME. The last one that is set gives the value.
func DescribeFields(value any) (settings Settings) {
	v := reflect.Indirect(reflect.ValueOf(value))
	fields := slices.Clone(Fields(v.Type()))
	slices.SortStableFunc(fields, func(a, b Field) int { return cmp.Compare(a.rank, b.rank) })
	for _, f := range fields {
		name, option, _ := strings.Cut(f.tag.Get("setting"), ",")
		field := v.FieldByIndex(f.index)
		if last := len(settings) - 1; last >= 0 && settings[last].Name == name {
			if isEmpty(field) {
				continue
			}
			settings = settings[:last]
		}
		switch {
		case name == "", option == "omitzero" && isEmpty(field):
		case option == "secret":
			settings = settings.AddSecret(name, field.String())
		case option == "computed":
			settings = settings.AddComputed(name, f.format(field))
		default:
			settings = settings.AddWithDefault(name, f.format(field), f.tag.Get("default"))
		}
		if option == "inline" {
			settings = append(settings, describeInline(field)...)
		}
	}
	return settings
}

func describeInline(v reflect.Value) Settings {
	if v.Kind() == reflect.Pointer && v.IsNil() {
		return nil
	}
	if d, ok := v.Interface().(Describer); ok {
		return d.Describe()
	}
	return DescribeFields(v.Interface())
}

func rankOf(tag reflect.StructTag) int {
	if text, found := tag.Lookup("rank"); found {
		rank, _ := strconv.Atoi(text)
		return rank
	}
	return math.MaxInt
}

func (f Field) format(v reflect.Value) string {
	if isEmpty(v) {
		return f.tag.Get("default")
	}
	if text, found := f.tag.Lookup("as"); found {
		return text
	}
	if s, ok := v.Interface().(fmt.Stringer); ok {
		return s.String()
	}
	if v.Kind() != reflect.Slice {
		return fmt.Sprint(reflect.Indirect(v))
	}
	elements := make([]string, v.Len())
	for i := range elements {
		elements[i] = fmt.Sprint(v.Index(i))
	}
	return strings.Join(elements, cmp.Or(f.tag.Get("separator"), ", "))
}
