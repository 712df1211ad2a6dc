//go:build integration

// The part of TestRecipes that rotates a password in PostgreSQL.

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// startPostgres starts a server for the host's psql. The superuser, postgres, has the password "super".
func (h *recipeHost) startPostgres() {
	dir, err := os.MkdirTemp("", "postgres") // another user cannot enter the test's directory
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { os.RemoveAll(dir) })
	writeFile(h.t, filepath.Join(dir, "password"), "super")
	asOwner := "env -C " + dir + " "
	if os.Getuid() == 0 { // PostgreSQL refuses to run as root
		runOrFail(h.t, "chown", "-R", "nobody", dir)
		asOwner += "setpriv --reuid=nobody --regid=nogroup --clear-groups "
	}
	host, port, _ := strings.Cut(h.addr, ":")
	h.env = append(h.env, "PGHOST="+host, "PGPORT="+port, "PGDATABASE=postgres", "LC_ALL=C")
	h.mustRunScript(asOwner + requireTool(h.t, "initdb") + " --no-sync -U postgres -A scram-sha-256 --pwfile password data")
	h.start(asOwner + requireTool(h.t, "postgres") + " -D data -F -k ''")
	eventually(h.t, waitTimeout, h.trySQL("postgres", "super", "SELECT 1"))
}

// psql returns a command line that runs the statements in its standard input.
func psql(user, password string) string {
	return fmt.Sprintf("env PGUSER=%s PGPASSWORD=%s psql -XAtq -v ON_ERROR_STOP=1", user, password)
}

// trySQL returns a function that runs statements in a new session.
func (h *recipeHost) trySQL(user, password, statements string) func() error {
	return func() error {
		cmd := h.script(psql(user, password))
		cmd.Stdin = strings.NewReader(statements)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s as %s: %v: %s", statements, user, err, out)
		}
		return nil
	}
}

// testRotationRecipe follows the guide with a service that has run as shop_a. Its migrations must keep
// working as shop_b, and shop_a must lose all access.
func testRotationRecipe(t *testing.T) {
	const page = "docs/secrets.md"
	n := startCluster(t, 1).nodes[0]
	h := newRecipeHost(t, adminKey, n)
	h.startPostgres()
	asSuperuser := func(statements string) {
		t.Helper()
		if err := h.trySQL("postgres", "super", statements)(); err != nil {
			t.Fatal(err)
		}
	}
	asSuperuser("CREATE ROLE shop_a LOGIN PASSWORD 'first'; CREATE DATABASE shop OWNER shop_a;")
	h.env = append(h.env, "PGDATABASE=shop", "CONFMAN_AGE_KEY_FILE="+filepath.Join(h.dir, "prod.age"))
	h.mustRunScript(`confman share -always '*-production' prod-hosts $(confman -keygen age) -y
		echo first | confman set shop-production DB_USER=shop_a -secret DB_PASSWORD`)
	h.install("query", `echo "$1" | `+psql("$DB_USER", "$DB_PASSWORD"))
	migrate := func(statements string) string {
		t.Helper()
		return h.mustRunScript("confman run -once shop-production -- query " + shellQuote(statements))
	}

	migrate("CREATE TABLE orders (id serial)")
	asSuperuser(manualCommand(t, page, "(?s)^```sql\n(CREATE .*?)^```"))
	migrate("CREATE TABLE refunds (id serial)")
	migrate("SET ROLE NONE; CREATE TABLE carts (id serial)") // as in a session that was already open
	for range 2 {
		h.start(`confman run -rolling -healthy 2s -probe 'query "TABLE orders"' shop-production -- sleep 3600`)
	}
	h.waitForPrograms("shop-production", `(?s)running.*running`)
	forgotten := h.start(psql("shop_a", "first") + ` -c '\warn connected' -c 'SELECT pg_sleep(3600)'`)
	forgotten.waitForStderr("connected")

	asSuperuser(strings.Replace(manualCommand(t, page, "(?s)^```sql\n(ALTER ROLE shop_b .*?)^```"), "...", "second", 1))
	h.writeText("password", "second\n")
	h.mustRunScript(manualCommand(t, page, `^(confman set .*DB_USER=shop_b .*)`))
	asSuperuser(manualCommand(t, page, "(?s)^```sql\n(ALTER ROLE shop_a .*?)^```"))

	got := migrate(`ALTER TABLE orders ADD total int; ALTER TABLE refunds ADD total int; ALTER TABLE carts ADD total int;
		INSERT INTO refunds (total) VALUES (5); CREATE TABLE notes (); SELECT session_user, total FROM refunds`)
	if got != "shop_b|5\n" {
		t.Errorf("got %q, want the new user and its row", got)
	}
	if owners := migrate("SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 'public'"); owners != "shop\n" {
		t.Errorf("the tables belong to %q, want one role", owners)
	}
	if h.trySQL("shop_a", "first", "SELECT 1")() == nil {
		t.Error("shop_a can still log in")
	}
	eventually(t, waitTimeout, func() error {
		if count := migrate("SELECT count(*) FROM pg_stat_activity WHERE usename = 'shop_a'"); count != "0\n" {
			return fmt.Errorf("shop_a still has %s sessions", strings.TrimSpace(count))
		}
		return nil
	})
}
