// This file serves the embedded static files: the web UI, Swagger UI and openapi.json.

package main

import (
	"cmp"
	"embed"
	"mime"
	"net/http"
	"path"

	"github.com/swaggest/swgui/v5/static"
)

// serveUI serves the web UI's page and its assets.
func serveUI(c *request) error {
	name := cmp.Or(c.r.PathValue("file"), "index.html")
	b, err := uiFiles.ReadFile("console/" + name)
	if err != nil {
		return errNotFound.quotef("the web UI has no file %s", truncate(name, 100))
	}
	c.w.Header()["Referrer-Policy"] = []string{"no-referrer"}
	c.tagsByContent = true
	return c.sendFile(uiCSP, mime.TypeByExtension(path.Ext(name)), b)
}

//go:embed console
var uiFiles embed.FS

// uiCSP restricts the web UI to its own origin. Trusted Types ensure that a value is never
// interpreted as markup.
const uiCSP = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

func serveOpenAPI(c *request) error {
	return c.sendFile(swaggerCSP, "application/json", openapiJSON)
}

// openapiJSON is the OpenAPI document. It is written by hand; tests check it against the route
// table and against every response that they receive.
//
//go:embed openapi.json
var openapiJSON []byte

func serveSwagger(c *request) error {
	return c.sendFile(swaggerCSP, "text/html; charset=utf-8", []byte(swaggerPage))
}

// swaggerPage is the Swagger UI page. It loads swaggerScript and swaggerFiles from the same node.
const swaggerPage = `<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<title>Confman API</title>
<link rel="stylesheet" href="swagger/swagger-ui.css">
<link rel="icon" href="swagger/favicon-32x32.png">
<div id="page"></div>
<script src="swagger/swagger-ui-bundle.js"></script>
<script src="swagger/page.js"></script>
`

// swaggerScript is served as a separate file so that the CSP can forbid inline scripts. An API key
// entered in the page is kept only in memory.
const swaggerScript = `SwaggerUIBundle({
  url: "openapi.json", dom_id: "#page", deepLinking: true,
  defaultModelsExpandDepth: -1, validatorUrl: null, queryConfigEnabled: false, persistAuthorization: false
});
`

// swaggerCSP restricts Swagger UI to its own origin, but allows the inline styles and data: images
// that it needs.
const swaggerCSP = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; " +
	"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// serveSwaggerFile serves an asset of Swagger UI. Package static stores the larger ones gzipped.
func serveSwaggerFile(c *request) error {
	name := c.r.PathValue("file")
	if name == "page.js" {
		return c.sendFile(swaggerCSP, "text/javascript; charset=utf-8", []byte(swaggerScript))
	}
	mediaType, ok := swaggerFiles[name]
	if !ok {
		return errNotFound.quotef("Swagger UI has no file %s", truncate(name, 100))
	}
	if b, err := static.FS.ReadFile(name); err == nil {
		return c.sendFile(swaggerCSP, mediaType, b)
	}
	b, err := static.FS.ReadFile(name + ".gz")
	if err != nil {
		return err
	}
	c.w.Header()["Content-Encoding"] = []string{"gzip"} // all browsers support it
	return c.sendFile(swaggerCSP, mediaType, b)
}

// swaggerFiles maps the assets that swaggerPage uses to their media types.
var swaggerFiles = map[string]string{
	"swagger-ui-bundle.js": "text/javascript; charset=utf-8",
	"swagger-ui.css":       "text/css; charset=utf-8",
	"favicon-32x32.png":    "image/png",
}

// sendFile responds with a static file. Browsers must not sniff its type, and must revalidate it so
// that they pick up an upgrade.
func (c *request) sendFile(csp, mediaType string, b []byte) error {
	h := c.w.Header()
	h["X-Content-Type-Options"] = []string{"nosniff"}
	h["Content-Security-Policy"] = []string{csp}
	h["Cache-Control"] = []string{"no-cache"}
	return c.send(http.StatusOK, mediaType, b)
}
