// The page in the browser, /swagger and openapi.json: files that are part of the program.

package main

import (
	"cmp"
	"embed"
	"mime"
	"net/http"
	"path"

	"github.com/swaggest/swgui/v5/static"
)

// serveUI serves the console's page or one of its files.
func serveUI(c *request) error {
	name := cmp.Or(c.r.PathValue("file"), "index.html")
	b, err := uiFiles.ReadFile("console/" + name)
	if err != nil {
		return errNotFound.quotef("the console has no file %s", truncate(name, 100))
	}
	c.w.Header()["Referrer-Policy"] = []string{"no-referrer"}
	return c.sendFile(uiCSP, mime.TypeByExtension(path.Ext(name)), b)
}

// uiFiles are the console: a page for people, and what it loads.
//
//go:embed console
var uiFiles embed.FS

// uiCSP lets the console load and ask nothing but its own node. A value is never taken for a part of the page.
const uiCSP = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; " +
	"form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

func serveOpenAPI(c *request) error {
	return c.sendFile(swaggerCSP, "application/json", openapiJSON)
}

// openapiJSON is the OpenAPI document of the API. It is written by hand, and the tests hold it against routes and against every answer that they get.
//
//go:embed openapi.json
var openapiJSON []byte

func serveSwagger(c *request) error {
	return c.sendFile(swaggerCSP, "text/html; charset=utf-8", []byte(swaggerPage))
}

// swaggerPage is a page on which requests can be tried. It loads what stands in swaggerFiles, from its own node.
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

// swaggerScript is not in the page, so that no script in a page need be allowed. A key that is entered stays in the
// memory of the page.
const swaggerScript = `SwaggerUIBundle({
  url: "openapi.json", dom_id: "#page", deepLinking: true,
  defaultModelsExpandDepth: -1, validatorUrl: null, queryConfigEnabled: false, persistAuthorization: false
});
`

// swaggerCSP lets the page load and ask nothing but its own node. Swagger UI sets styles of elements and has small
// images in its style sheet.
const swaggerCSP = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; " +
	"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// serveSwaggerFile serves a file that the page loads. The package has the larger ones compressed.
func serveSwaggerFile(c *request) error {
	name := c.r.PathValue("file")
	if name == "page.js" {
		return c.sendFile(swaggerCSP, "text/javascript; charset=utf-8", []byte(swaggerScript))
	}
	media, ok := swaggerFiles[name]
	if !ok {
		return errNotFound.quotef("the page has no file %s", truncate(name, 100))
	}
	if b, err := static.FS.ReadFile(name); err == nil {
		return c.sendFile(swaggerCSP, media, b)
	}
	b, err := static.FS.ReadFile(name + ".gz")
	if err != nil {
		return err
	}
	c.w.Header()["Content-Encoding"] = []string{"gzip"} // every browser takes it
	return c.sendFile(swaggerCSP, media, b)
}

// swaggerFiles are the files of Swagger UI that the page uses, with their types.
var swaggerFiles = map[string]string{
	"swagger-ui-bundle.js": "text/javascript; charset=utf-8",
	"swagger-ui.css":       "text/css; charset=utf-8",
	"favicon-32x32.png":    "image/png",
}

// sendFile answers with b, which a browser must take for what media says, and ask for again when the node has a new
// version.
func (c *request) sendFile(policy, media string, b []byte) error {
	h := c.w.Header()
	h["X-Content-Type-Options"] = []string{"nosniff"}
	h["Content-Security-Policy"] = []string{policy}
	h["Cache-Control"] = []string{"no-cache"}
	return c.send(http.StatusOK, media, b)
}
