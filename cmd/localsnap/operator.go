package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/handover"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/operator"
	"github.com/localsnap/localsnap/cmd/role"
)

// This file holds the commands that only the pods of the Helm chart run.

type operatorCmd struct {
	Namespace string            `required:"" help:"Namespace of the chart."`
	Template  string            `required:"" placeholder:"NAME" help:"PodTemplate of the storage pods."`
	Dir       string            `required:"" placeholder:"DIR" help:"Private directory. Its subdirectory admin gets an administrator's certificate."`
	Node      []string          `placeholder:"NAME" help:"Nodes that may store data. Default: all."`
	Selector  map[string]string `placeholder:"LABEL=VALUE" help:"Label that a node needs to store data. Repeat for each label."`
	Server    []string          `placeholder:"NAME" help:"One or three nodes for the metadata servers. Default: chosen among the storage nodes."`
	LogLevel  slog.Level        `default:"info" help:"Minimum log level: debug, info, warn or error."`
}

func (*operatorCmd) Help() string {
	return `Issues the certificates, starts a storage pod on each chosen node, and restarts those pods one at a time after an upgrade.
The Helm chart in deploy/helm runs it; see docs/install/kubernetes.md.`
}

func (c *operatorCmd) choice() operator.Choice {
	return operator.Choice{Nodes: c.Node, Selector: c.Selector, Servers: c.Server}
}

func (c *operatorCmd) Validate() error { return c.choice().Validate() }

func (c *operatorCmd) Run(ctx context.Context) error {
	kubernetes, err := kube.InCluster()
	if err != nil {
		return err
	}
	probes, err := net.Listen("tcp", ":"+operator.ProbePort)
	if err != nil {
		return err
	}
	o := operator.Operator{Kube: kubernetes, Namespace: c.Namespace, Template: c.Template, Choice: c.choice(), Dir: c.Dir, Log: newLog(os.Stderr, c.LogLevel)}
	defer rememberHosts(c.Dir, nil, o.Log)()
	return o.Run(ctx, probes)
}

// driverProcess is the name of the CSI node service in a handover.
const driverProcess = "driver"

// podTurn holds the flag of the commands that serve the disks of a Kubernetes node.
type podTurn struct {
	Handover string `hidden:"" placeholder:"DIR" help:"Directory in which the pods of one node order their starts and stops."`
}

// inTurn calls serve as the process p, or directly without --handover.
func (t podTurn) inTurn(ctx context.Context, p handover.Process, serve func(context.Context) error) error {
	if t.Handover == "" {
		return serve(ctx)
	}
	p.Dir = t.Handover
	return p.Run(ctx, serve)
}

// nodePod is node serve in a storage pod. It listens on all addresses, because DNS may not have the
// pod's address yet, and because kubectl port-forward connects to the loopback address.
type nodePod struct {
	Serve   nodeServe `embed:""`
	podTurn `embed:""`
}

func (c *nodePod) Validate() error {
	if c.Serve.TLS == "" || c.Serve.Bootstrap {
		return errors.New("a storage pod requires --tls, and cannot use --bootstrap")
	}
	if !c.Serve.has(identity.Chunkserver) { // a witness gets the same flags as the storage nodes
		c.Serve.Disk = nil
	}
	return c.Serve.Validate()
}

func (c *nodePod) Run(ctx context.Context) error {
	return c.inTurn(ctx, handover.Process{Name: "storage", Log: newLog(os.Stderr, c.Serve.LogLevel)}, c.run)
}

func (c *nodePod) run(ctx context.Context) error {
	return c.Serve.run(ctx, func(n *role.Node) error {
		gate := operator.Gate{Dirs: []string{filepath.Join(c.Serve.Data, "chunkserver")}, Identity: n.Identity, Log: n.Log}
		n.Manager = "kubernetes"
		n.AllAddresses = true
		n.KubeletFile = "/etc/hosts" // bind-mounted from the pod's directory
		if n.Server != nil {
			n.Server.AllAddresses = true
		}
		for _, s := range n.Chunkservers {
			s.AllAddresses, gate.Dirs = true, append(gate.Dirs, s.Dir)
		}
		// The gate stops at the first directory with files, so a server's disk that hangs does not delay the drives.
		gate.Dirs = append(gate.Dirs, filepath.Join(c.Serve.Data, "server"))
		// In Kubernetes, deleting the pod takes the place of a reload after a drive has been replaced.
		reload := make(chan os.Signal, 1)
		reload <- syscall.SIGHUP
		signal.Notify(reload, syscall.SIGHUP)
		defer signal.Stop(reload)
		n.Reload = reload
		l, err := net.Listen("tcp", ":"+operator.ProbePort)
		if err != nil {
			return err
		}
		return gate.Run(ctx, l, func(ctx context.Context, create bool, ready func()) error {
			if create {
				if err := n.Init(ctx); err != nil {
					return err
				}
			}
			n.Ready = ready
			return n.Run(ctx)
		})
	})
}

// probeCmd is the kubelet's probe of a container that listens only on a Unix socket.
type probeCmd struct {
	Socket  string `arg:"" help:"Path of the socket."`
	podTurn `embed:""`
}

func (c *probeCmd) Run() error {
	// The predecessor stops only after this probe has succeeded, and may listen on another socket.
	if c.Handover != "" && (handover.Process{Dir: c.Handover, Name: driverProcess}).Waits() {
		return nil
	}
	conn, err := net.DialTimeout("unix", c.Socket, time.Second)
	if err != nil {
		return err
	}
	return conn.Close()
}
