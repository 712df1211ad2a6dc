//go:build integration

// This file validates openapi.json against the schema of OpenAPI, which takes several modules.

package main

import (
	"regexp"
	"testing"

	"github.com/pb33f/libopenapi/datamodel"
)

// TestOpenAPIValid checks that the spec is valid OpenAPI 3.1, that its references resolve, and that
// its operation IDs are unique.
func TestOpenAPIValid(t *testing.T) {
	t.Parallel()
	metaSchema, err := compileSchema([]byte(datamodel.OpenAPI31SchemaData))
	if err != nil {
		t.Fatal(err)
	}
	spec := publishedSpec(t)
	if err := metaSchema.Validate(spec.doc); err != nil {
		t.Error(err)
	}
	invalid := publishedSpec(t)
	failure, _ := invalid.resolve("/components/responses/Failure")
	failure.(map[string]any)["unknown"] = true
	if metaSchema.Validate(invalid.doc) == nil {
		t.Error("a response with an unknown field is valid")
	}
	for _, m := range regexp.MustCompile(`"\$ref": "#([^"]+)"`).FindAllSubmatch(openapiJSON, -1) {
		if target, _ := spec.resolve(string(m[1])); target == nil {
			t.Errorf("%s does not resolve", m[0])
		}
	}
	ids := map[string]bool{}
	for _, m := range regexp.MustCompile(`"operationId": "(\w+)"`).FindAllSubmatch(openapiJSON, -1) {
		if ids[string(m[1])] {
			t.Errorf("duplicate operationId %s", m[1])
		}
		ids[string(m[1])] = true
	}
}
