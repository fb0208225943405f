package spec

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"

	"headgate/api"
)

type object = map[string]any

// OpenAPI returns the OpenAPI document for the operations, as JSON. It uses version 3.0, which most client generators support.
func OpenAPI(table []api.Operation) ([]byte, error) {
	r := registry{}
	paths := map[string]object{}
	events := object{}
	for _, o := range slices.Concat(table, []api.Operation{api.Stream(), api.Reset()}) {
		if o.IsEvent() {
			events[o.ID] = object{"description": o.Summary, "schema": r.of(o.Answer)}
			continue
		}
		path := template(o)
		if paths[path] == nil {
			paths[path] = object{}
		}
		paths[path][strings.ToLower(o.Method)] = r.operation(o)
	}
	failure := object{"description": "What went wrong, and what to do.", "content": content("application/json", r.of(reflect.TypeFor[api.Error]()))}
	text, err := json.MarshalIndent(object{
		"openapi":  "3.0.3",
		"info":     object{"title": "headgate", "version": "1", "description": "The API of one edge host. Fields and operations are only ever added. x-events lists the data of the server-sent events."},
		"servers":  []object{{"url": api.Prefix}},
		"security": []object{{"token": []string{}}},
		"paths":    paths,
		"x-events": events,
		"components": object{
			"schemas":         r,
			"responses":       object{"Error": failure},
			"securitySchemes": object{"token": object{"type": "http", "scheme": "bearer"}},
		},
	}, "", " ")
	return append(text, '\n'), err
}

// pathTemplate converts an http.ServeMux pattern to an OpenAPI path, by turning "{name...}" into "{name}".
func template(o api.Operation) string { return strings.ReplaceAll(o.Path, "...}", "}") }

// describeOperation returns the Operation Object for an endpoint. The only endpoint without a response type is the event stream.
func (r registry) operation(o api.Operation) object {
	answer := content("text/event-stream", &schema{Type: "string"})
	if o.Answer != nil {
		answer = content("application/json", r.of(o.Answer))
	}
	out := object{"operationId": o.ID, "summary": o.Summary, "responses": object{
		"200":     object{"description": "OK", "content": answer},
		"default": object{"$ref": "#/components/responses/Error"},
	}}
	switch o.Needs {
	case api.Anonymous:
		out["security"] = []object{}
	case api.Local:
		out["description"] = "Served on the admin socket only."
	default:
		out["description"] = "Needs the role " + string(o.Needs) + "."
	}
	var parameters []object
	for _, p := range o.Input.Parameters {
		parameters = append(parameters, object{"name": p.Name, "in": p.In, "description": p.Doc, "required": p.In == "path", "schema": r.of(p.Type)})
	}
	if parameters != nil {
		out["parameters"] = parameters
	}
	if o.Input.Raw() {
		out["requestBody"] = object{"required": true, "content": content("application/yaml", &schema{Type: "string", Format: "binary"})}
	} else if o.Input.Body != nil {
		out["requestBody"] = object{"content": content("application/json", r.body(o.Input.Body))}
	}
	return out
}

func content(mediaType string, s *schema) object { return object{mediaType: object{"schema": s}} }
