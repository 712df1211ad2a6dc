// Decoy runs a command with a server, an API key and proxies in its environment, as in a
// developer's shell. They lead to a listener on loopback, and decoy fails if that gets a request.
//
// Usage: go test -exec decoy
package main

import (
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"sync/atomic"
)

// addressVariables select a server or a proxy.
var addressVariables = []string{
	"CONFMAN_URL", "ACTIONS_ID_TOKEN_REQUEST_URL",
	"HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "http_proxy", "https_proxy", "all_proxy",
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("decoy: ")
	if len(os.Args) < 2 {
		log.Fatal("missing command")
	}

	var contacted atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		contacted.Store(true)
		log.Printf("received %s %s", r.Method, r.RequestURI)
		w.WriteHeader(http.StatusForbidden)
	}))

	cmd := exec.Command(os.Args[1], os.Args[2:]...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Env = append(os.Environ(), "CONFMAN_KEY=decoy", "ACTIONS_ID_TOKEN_REQUEST_TOKEN=decoy", "NO_PROXY=", "no_proxy=")
	for _, name := range addressVariables {
		cmd.Env = append(cmd.Env, name+"="+server.URL)
	}
	err := cmd.Run()
	server.Close()

	if contacted.Load() {
		log.Fatal("a test used a server or a proxy from its environment; see unsetInherited in harness_test.go")
	}
	if err != nil {
		log.Fatal(err)
	}
}
