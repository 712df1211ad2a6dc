//go:build integration

// Tests of "confman sync -rolling" against a real Kubernetes API server and three Confman nodes.

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// A rollingScene is a kubeScene whose sync has -rolling and the role app.
type rollingScene struct {
	*kubeScene
	cluster *cluster
	objects []string // the arguments of sync
}

func (k *kubeCluster) newRollingScene(t *testing.T, c *cluster) *rollingScene {
	s := &rollingScene{kubeScene: k.newScene(t, c.nodes...), cluster: c}
	s.grant("app")
	return s
}

// startRolling starts sync, and waits until every object has passed.
func (s *rollingScene) startRolling(objects ...string) {
	s.t.Helper()
	s.objects = append([]string{"-rolling"}, objects...)
	s.start(s.objects...)
	s.waitComplete()
}

func (s *rollingScene) waitComplete() {
	s.t.Helper()
	s.poll(func() error {
		n := s.cluster.leader()
		latest := n.lastEvent(s.t, s.ns).Revision
		groups := n.rollouts(s.t, adminKey, "namespace="+s.ns).Items
		complete := 0
		for _, g := range groups {
			if g.State == rolloutComplete && g.Size == 1 && g.Failing == 0 && g.layer(s.ns).Good == latest {
				complete++
			}
		}
		if complete != len(s.objects)-1 {
			return fmt.Errorf("%d groups are complete: %+v", complete, groups)
		}
		return nil
	})
}

func (s *rollingScene) killSync() {
	s.sync.cmd.Process.Kill()
	s.sync.cmd.Wait()
}

// waitRollback waits until the leader has restored A, and returns how many rollbacks the log has.
func (s *rollingScene) waitRollback(value string) (rollbacks int) {
	s.t.Helper()
	s.poll(func() error {
		if got := s.cluster.leader().get(s.t, s.ns, "A").Value; got != value {
			return fmt.Errorf("A=%s is stored, want %s", got, value)
		}
		return nil
	})
	s.waitComplete()
	for _, e := range s.cluster.leader().auditLog(s.t, s.ns) {
		if strings.HasPrefix(e.Comment, rollbackComment) {
			rollbacks++
		}
	}
	return rollbacks
}

// beginOutage makes every pod unready, unless it has started with SWITCH=on.
func (s *rollingScene) beginOutage() {
	s.t.Helper()
	s.isSick.Store(true)
	s.poll(func() error {
		if groups := s.cluster.leader().rollouts(s.t, adminKey, "namespace="+s.ns).Items; len(groups) != 1 || !groups[0].Outage {
			return fmt.Errorf("got %+v, want an outage", groups)
		}
		return nil
	})
}

// wantSwitch checks that every container of the namespace that is not leaving has the kill switch.
func (s *rollingScene) wantSwitch(count int) {
	s.t.Helper()
	s.poll(func() error {
		pods, _, err := s.api.listPods(s.t.Context())
		s.mu.Lock()
		defer s.mu.Unlock()
		have := 0
		for _, p := range pods {
			c := s.containers[p.Metadata.UID]
			if c == nil || !p.Metadata.DeletionTimestamp.IsZero() || c.starts == 0 {
				continue
			}
			if c.env["SWITCH"] != "on" {
				return fmt.Errorf("%s has %q", p.Metadata.Name, c.env)
			}
			have++
		}
		if have < count {
			return fmt.Errorf("%d pods have the switch, want %d (%v)", have, count, err)
		}
		return nil
	})
}

func TestKubernetesSyncRolling(t *testing.T) {
	optIn(t, "CONFMAN_KUBERNETES")
	k := connectKubernetes(t)
	scenes := map[string]func(s *rollingScene){
		"switch to -rolling": func(s *rollingScene) {
			s.deploy(kubeDeployment, "replicas: 2")
			pods := s.wantPods(2, kubeData{"A": "1"})
			s.sync.stopSync()
			s.startRolling("secret/web NS")
			s.wantSamePods(pods, kubeData{"A": "1"})
		},

		"no permission to delete": func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 4", webSecret)
			s.startRolling("secret/web NS")
			kubectl(s.t, "-n", s.ns, "patch", "role/confman-sync", "--type=json", "-p", `[{"op":"replace","path":"/rules/2/verbs","value":["list"]}]`)
			s.beginOutage()
			s.change(1, `"delete" on pods`, "set A=2 -now")
		},

		"a StatefulSet is unready with a value": func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 1, progressDeadlineSeconds: 30", webSecret)
			s.add(kubeStatefulSet, "db", "replicas: 2", webSecret)
			s.startRolling("secret/web NS")
			s.cluster.leader().put(s.t, s.ns, "A", "hang")
			s.sync.waitForLog("restoring")
			s.waitRollback("1")
			s.sync.waitForLog("deleted pod/db-1")
		},

		"the overlay of the guide": func(s *rollingScene) {
			overlay := found(text(s.t, "docs/kubernetes.md"), `(?s)kustomization.yaml <<'END'\n(.*?)END`)[0]
			overlay = strings.NewReplacer("namespace: shop", "namespace: "+s.ns, "confman.confman.svc", "elsewhere.example.com").Replace(overlay)
			if err := os.CopyFS(filepath.Join(s.dir, "deploy"), os.DirFS("deploy")); err != nil {
				s.t.Fatal(err)
			}
			os.Mkdir(filepath.Join(s.dir, "shop"), 0o700)
			s.writeText("shop/kustomization.yaml", overlay)
			kubectl(s.t, "apply", "--validate=strict", "-k", filepath.Join(s.dir, "shop"))
			const pod = "{.spec.template.spec"
			got := kubectl(s.t, "-n", s.ns, "get", "deployment/confman-sync", "-o", "jsonpath="+
				pod+".containers[0].image} "+pod+".containers[0].args[1]} "+pod+`.containers[0].env[?(@.name=="CONFMAN_URL")].value} `+pod+"..audience}")
			if want := "registry.example.com/confman -rolling https://elsewhere.example.com:5000 https://elsewhere.example.com:5000"; got != want {
				s.t.Errorf("got %s, want %s", got, want)
			}
		},
	}

	noFault := func(*rollingScene) {}
	killLeader := func(s *rollingScene) { s.cluster.leader().kill() }

	// Without -rolling, the new process tries the rejected value again, and must restore the data again.
	for suffix, fault := range map[string]func(s *rollingScene){"": noFault, ", with the leader": killLeader} {
		scenes["sync is killed after a restore"+suffix] = func(s *rollingScene) {
			s.deploy(kubeDeployment, "replicas: 2")
			s.cluster.leader().put(s.t, s.ns, "A", "crash")
			s.sync.waitForLog("(?s)restoring.*restarting") // its rollout has yet to end
			s.killSync()
			// If the controller lags, it keeps the crashing pod, whose next three crashes take minutes.
			// TestSyncRestartAfterRestore covers that.
			s.waitAvailable()
			fault(s)
			s.start("secret/web NS")
			s.sync.waitForLog("(?s)restoring.*is up to date")
			s.waitData("secret/web", kubeData{"A": "1"})
			s.wantPods(2, kubeData{"A": "1"})
		}
	}

	faults := map[string]func(s *rollingScene){
		"": noFault,
		", and sync is killed": func(s *rollingScene) {
			s.killSync()
			s.start(s.objects...)
		},
		", and the leader is killed": killLeader,
	}
	for suffix, fault := range faults {
		scenes["a value is rejected"+suffix] = func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 2", webSecret)
			s.startRolling("secret/web NS")
			s.cluster.leader().put(s.t, s.ns, "A", "crash")
			s.sync.waitForLog("restoring")
			fault(s)
			if got := s.waitRollback("1"); got != 1 {
				s.t.Errorf("got %d rollbacks", got)
			}
			s.change(0, "1 of 1", "set FLAG=on")
			s.wantPods(2, kubeData{"A": "1", "FLAG": "on"})
		}

		scenes["a kill switch is set"+suffix] = func(s *rollingScene) {
			s.add(kubeDeployment, "web", "replicas: 10", webSecret)
			s.add(kubeStatefulSet, "db", "replicas: 2", webSecret)
			s.startRolling("secret/web NS")
			s.beginOutage()
			s.wantExit(0, "", "set "+s.ns+" SWITCH=on -now")
			fault(s)
			s.wantSwitch(12)
			s.change(0, "1 of 1", "set SWITCH=on -now")
		}

		scenes["only a CronJob uses the object"+suffix] = func(s *rollingScene) {
			s.send("POST", "/apis/batch/v1/namespaces/"+s.ns+"/cronjobs", `{metadata: {name: report}, spec: {suspend: true, schedule: "0 3 * * *",
				jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: app, image: app, %s}]}}}}}}`, webSecret)
			s.startRolling("secret/web NS")
			fault(s)
			s.waitComplete()
			s.change(0, "(?s)1 of 1.*nothing checked the change in secret/web", "set A=crash")
		}
	}

	shared := startCluster(t, 3, k.trusted)
	var all sync.WaitGroup
	for name, play := range scenes {
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				c := shared
				if strings.Contains(name, "leader") {
					c = startCluster(t, 3, k.trusted)
				}
				play(k.newRollingScene(t, c.forTest(t)))
			})
		})
	}
	all.Wait()
}

// TestKubernetesSyncManyObjects checks thirty objects that share a layer. With -v, it prints the times.
func TestKubernetesSyncManyObjects(t *testing.T) {
	optIn(t, "CONFMAN_KUBERNETES")
	const count = 30
	k := connectKubernetes(t)
	s := k.newRollingScene(t, startCluster(t, 3, k.trusted))
	var objects []string
	for i := range count {
		name := fmt.Sprint("app", i)
		s.add(kubeDeployment, name, "replicas: 1", "envFrom: [{secretRef: {name: "+name+"}}]")
		objects = append(objects, "secret/"+name+" NS")
	}
	s.startRolling(objects...)

	restarts := func() int { return strings.Count(s.sync.errorOutput(), ": restarting deployment/") }
	before := restarts()
	s.change(0, fmt.Sprintf("%d of %[1]d", count), "set A=2")
	s.waitComplete()
	if got := restarts() - before; got != count {
		t.Errorf("got %d restarts, want one for each workload", got)
	}

	start := time.Now()
	s.change(1, "rolled back", "set A=crash")
	if got := s.waitRollback("2"); got != 1 {
		t.Errorf("got %d rollbacks, want 1", got)
	}
	t.Logf("every object has passed the rollback: %v", time.Since(start).Round(100*time.Millisecond))
	for i := range count {
		s.waitData(fmt.Sprint("secret/app", i), kubeData{"A": "2"})
	}
}
