package deploy_test

import (
	"os/exec"
	"testing"

	"tidemark/deploy"
)

func TestDockerSeesThePluginsMounts(t *testing.T) {
	u, err := deploy.ReadUnit(unitFolder, "tidemark-docker-plugin.service")
	if err != nil {
		t.Fatal(err)
	}
	if err := accepts(t, command(t, u)[1:]...); err != nil {
		t.Error(err)
	}
	for _, key := range []string{"ProtectSystem", "ProtectHome", "PrivateTmp", "PrivateDevices", "PrivateMounts", "ProtectProc", "RuntimeDirectory"} {
		if got := u.Get("Service", key); got != "" {
			t.Errorf("%s=%s hides mounts or containers, or removes mount points", key, got)
		}
	}
	if got := u.Get("Unit", "Before"); got != "docker.service" {
		t.Errorf("it starts before %q", got)
	}
	if out, err := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "verify", "--root="+systemRoot(t), "--man=no", u.Name)); err != nil || out != "" {
		t.Errorf("verify: %v\n%s", err, out)
	}
}
