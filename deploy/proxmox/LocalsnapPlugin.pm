# The storage type "localsnap" for Proxmox VE 8 and 9. This module only translates Proxmox's calls:
# the rules are in "localsnap proxmox" (cmd/internal/proxmox). It must work under perl -T.
package PVE::Storage::Custom::LocalsnapPlugin;

use strict;
use warnings;

use File::Path qw(make_path);
use JSON::PP qw(decode_json);
use List::Util qw(any min);
use POSIX qw(ceil);

use PVE::Cluster;
use PVE::Tools;

use parent qw(PVE::Storage::Plugin);

my $NEWEST_API = 15;
my $DIRECTORY  = 'localsnap-directory';
my $ENCRYPTED  = 'localsnap-encrypted';
my $SERVERS    = 'localsnap-servers';
my $TOKEN      = 'localsnap-token';
my $NODE_TLS   = '/etc/localsnap/tls';
my $NAME       = qr/[\w.-]+/a;

# Proxmox treats every storage of these types as shared.
push @PVE::Storage::Plugin::SHARED_STORAGE, 'localsnap';    ## no critic (ProhibitPackageVars)

sub untaint {
    my ($text) = @_;
    my ($clean) = $text =~ /\A(.*)\z/s;
    return $clean;
}

sub token_dir { return untaint($ENV{LOCALSNAP_PROXMOX_CONFIG} || '/etc/pve') . '/priv/storage' }

sub token_file {
    my ($storeid) = @_;
    return token_dir() . '/' . untaint($storeid) . '.localsnap-token';
}

sub store_token {
    my ($storeid, $token) = @_;
    my $file = token_file($storeid);
    if (defined $token) {
        make_path(token_dir());
        PVE::Tools::file_set_contents($file, "$token\n", oct 600);
    } elsif (-e $file) {
        unlink $file or die "cannot delete $file: $!\n";
    }
    return;
}

# Runs an operation and returns its reply. The flags that are undefined or empty are omitted, and %io
# goes to run_command. No shell is involved, and localsnap validates every argument.
sub call {
    my ($storeid, $scfg, $operation, $flags, %io) = @_;
    my %flags = (
        %{ $flags // {} },
        user      => 'root',
        storage   => $storeid,
        directory => $scfg->{$DIRECTORY},
        pool      => $scfg->{pool},
        servers   => $scfg->{$SERVERS},
    );
    $flags{'key-file'} = token_dir() . "/$storeid.localsnap-key" if $scfg->{$ENCRYPTED};
    if (-e token_file($storeid)) {
        $flags{'token-file'} = token_file($storeid);
        $flags{tls}          = $NODE_TLS if -e "$NODE_TLS/ca-cert.pem";
    }
    my @flags = map { untaint("--$_=$flags{$_}") } grep { length $flags{$_} } sort keys %flags;
    my ($reply, $notes) = (q{}, q{});
    $io{outfunc} = sub { $reply .= shift } if !$io{output};
    my $done = eval {
        PVE::Tools::run_command([ 'localsnap', 'proxmox', $operation, @flags ], %io, errfunc => sub { $notes .= shift . "\n" });
        1;
    };
    die "storage '$storeid': " . untaint($notes || $@) if !$done;
    print {*STDERR} $notes;
    return $io{output} ? undef : decode_json(untaint($reply));
}

# Formats a number of bytes without a fraction or an exponent.
sub bytes { return sprintf '%.0f', ceil(shift) }

sub api { return min(PVE::Storage::APIVER(), $NEWEST_API) }

sub type { return 'localsnap' }

sub plugindata {
    return {
        content                => [ { images => 1, rootdir => 1 }, { images => 1, rootdir => 1 } ],
        format                 => [ { raw    => 1 },               'raw' ],
        'sensitive-properties' => { $TOKEN => 1 },
    };
}

# All plugins share one namespace of properties, and a duplicate would disable every storage.
sub properties {
    return {
        $DIRECTORY => { type => 'string', description => 'Directory of the volumes. Default: /proxmox/CLUSTER/STORAGE.' },
        $ENCRYPTED => { type => 'boolean', description => 'Encrypt all volumes with LUKS2 on the Proxmox nodes.' },
        $SERVERS   => { type => 'string', description => 'Metadata servers, comma-separated. Default: those that the node has joined.' },
        $TOKEN     => { type => 'string', description => 'Token of the user root, for nodes without a metadata server.' },
    };
}

sub options {
    return {
        $DIRECTORY => { optional => 1, fixed => 1 },
        $ENCRYPTED => { optional => 1, fixed => 1 },
        map { $_ => { optional => 1 } } $SERVERS, $TOKEN, qw(pool nodes disable content bwlimit),
    };
}

sub on_add_hook {
    my ($class, $storeid, $scfg, %sensitive) = @_;
    PVE::Cluster::cfs_update();
    my $info = PVE::Cluster::get_clinfo();
    my $dir  = $scfg->{$DIRECTORY} //= '/proxmox/' . ($info->{cluster}{name} // $info->{nodename}) . "/$storeid";
    my $all  = PVE::Storage::config()->{ids};
    for my $other (grep { $_ ne $storeid } keys %{$all}) {
        die "storage '$other' already uses $dir: choose another $DIRECTORY\n" if ($all->{$other}{$DIRECTORY} // q{}) eq $dir;
    }
    store_token($storeid, $sensitive{$TOKEN});
    if (!eval { call($storeid, $scfg, 'add') }) {
        my $error = $@;
        store_token($storeid, undef);
        die $error;
    }
    return;
}

sub on_update_hook {
    my ($class, $storeid, $update, %sensitive) = @_;
    store_token($storeid, $sensitive{$TOKEN}) if exists $sensitive{$TOKEN};
    return;
}

sub on_delete_hook {
    my ($class, $storeid) = @_;
    return store_token($storeid, undef);
}

sub parse_volname {
    my ($class, $volname) = @_;
    my ($base, $base_guest, $name, $kind, $guest) = $volname =~ m{\A(?:(base-(\d+)-$NAME)/)?((vm|base)-(\d+)-$NAME)\z}a
        or die "invalid localsnap volume name '$volname': use a name such as vm-100-disk-0\n";
    return ('images', $name, $guest, $base, $base_guest, $kind eq 'base' ? 1 : undef, 'raw');
}

# Proxmox asks for the path before the volume exists. A template is always opened as its snapshot.
sub filesystem_path {
    my ($class, $scfg, $volname, $snapname) = @_;
    my ($vtype, $name, $guest, undef, undef, $is_base) = $class->parse_volname($volname);
    $snapname ||= '__base__' if $is_base;
    my $volume = ($scfg->{$DIRECTORY} // q{}) . "/$name" . ($snapname ? "\@$snapname" : q{});
    my ($path) = "/dev/disk/by-localsnap$volume" =~ m{\A(/dev/disk/by-localsnap(?:/\w[\w.-]*){2,}(?:\@$NAME)?)\z}a
        or die "invalid localsnap volume '$volume': check $DIRECTORY\n";
    return wantarray ? ($path, $guest, $vtype) : $path;
}

sub activate_storage { return 1 }

sub status {
    my ($class, $storeid, $scfg) = @_;
    my $pool = eval { call($storeid, $scfg, 'status', {}, timeout => 3) };
    return ($pool->{Free} + $pool->{Used}, $pool->{Free}, $pool->{Used}, 1) if $pool;
    warn $@;
    return (0, 0, 0, 0);
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist) = @_;
    my @images;
    for my $v (@{ call($storeid, $scfg, 'list')->{Volumes} }) {
        my $volid = "$storeid:$v->{Name}";
        next if $vollist ? !any { $_ eq $volid } @{$vollist} : defined $vmid && $v->{Guest} ne $vmid;
        push @images, { volid => $volid, vmid => $v->{Guest}, format => 'raw', size => $v->{Size}, used => $v->{Used}, ctime => $v->{Created} };
    }
    return \@images;
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname, $timeout) = @_;
    my $v = call($storeid, $scfg, 'show', { volume => $volname }, timeout => $timeout)->{Volumes}[0];
    return wantarray ? ($v->{Size}, 'raw', $v->{Used}, ($class->parse_volname($volname))[3], $v->{Created}) : $v->{Size};
}

sub alloc_image {
    my ($class, $storeid, $scfg, $vmid, $format, $name, $kib) = @_;
    die "storage '$storeid' does not support the format '$format': use raw\n" if $format ne 'raw';
    return call($storeid, $scfg, 'allocate', { guest => $vmid, name => $name, size => bytes($kib * 1024) })->{Name};
}

sub free_image {
    my ($class, $storeid, $scfg, $volname) = @_;
    call($storeid, $scfg, 'free', { volume => $volname });
    return;
}

sub create_base {
    my ($class, $storeid, $scfg, $volname) = @_;
    return call($storeid, $scfg, 'template', { volume => $volname })->{Name};
}

sub clone_image {
    my ($class, $scfg, $storeid, $volname, $vmid, $snapname) = @_;
    return call($storeid, $scfg, 'clone', { volume => $volname, snapshot => $snapname, guest => $vmid })->{Name};
}

sub rename_volume {
    my ($class, $scfg, $storeid, $volname, $vmid, $name) = @_;
    return "$storeid:" . call($storeid, $scfg, 'rename', { volume => $volname, guest => $vmid, name => $name })->{Name};
}

sub volume_resize {
    my ($class, $scfg, $storeid, $volname, $size, $running, $snapname) = @_;
    call($storeid, $scfg, 'resize', { volume => $volname, snapshot => $snapname, size => bytes($size) });
    return $size;
}

sub activate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    call($storeid, $scfg, 'activate', { volume => $volname, snapshot => $snapname, 'migrated-from' => $ENV{PVE_MIGRATED_FROM} });
    return 1;
}

sub deactivate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    call($storeid, $scfg, 'deactivate', { volume => $volname, snapshot => $snapname });
    return 1;
}

# Proxmox maps the state of a TPM without activating it.
sub map_volume {
    my ($class, $storeid, $scfg, $volname, $snapname) = @_;
    $class->activate_volume($storeid, $scfg, $volname, $snapname);
    return scalar $class->filesystem_path($scfg, $volname, $snapname);
}

sub unmap_volume {
    my ($class, @arguments) = @_;
    return $class->deactivate_volume(@arguments);
}

sub call_for_snapshot {
    my ($operation, $class, $scfg, $storeid, $volname, $snapname) = @_;
    call($storeid, $scfg, $operation, { volume => $volname, snapshot => $snapname });
    return 1;
}

sub volume_snapshot                { my @arguments = @_; return call_for_snapshot('snapshot',        @arguments) }
sub volume_rollback_is_possible    { my @arguments = @_; return call_for_snapshot('check-rollback',  @arguments) }
sub volume_snapshot_rollback       { my @arguments = @_; return call_for_snapshot('rollback',        @arguments) }
sub volume_snapshot_delete         { my @arguments = @_; return call_for_snapshot('delete-snapshot', @arguments) }
sub volume_snapshot_needs_fsfreeze { return 1 }

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snapname) = @_;
    my @features =
          $snapname                            ? qw(copy clone snapshot)
        : ($class->parse_volname($volname))[5] ? qw(copy clone sparseinit)
        :                                        qw(copy snapshot sparseinit template rename);
    @features = grep { $_ ne 'sparseinit' } @features if $scfg->{$ENCRYPTED};    # its holes read as noise
    return (any { $_ eq $feature } @features) ? 1 : undef;
}

sub volume_import_formats {
    my ($class, $scfg, $storeid, $volname, $snapname, $base_snapshot, $with_snapshots) = @_;
    return $with_snapshots || defined $base_snapshot || $scfg->{$ENCRYPTED} ? () : ('raw+size');
}

sub volume_export_formats {
    my ($class, @arguments) = @_;
    return $class->volume_import_formats(@arguments);
}

sub check_stream {
    my ($scfg, $format, $base_snapshot, $with_snapshots) = @_;
    die "an encrypted localsnap storage has no streams: move the disk to another storage first\n" if $scfg->{$ENCRYPTED};
    return if $format eq 'raw+size' && !defined $base_snapshot && !$with_snapshots;
    die "localsnap transfers only the format raw+size, without snapshots\n";
}

sub volume_export {
    my ($class, $scfg, $storeid, $fh, $volname, $format, $snapname, $base_snapshot, $with_snapshots) = @_;
    check_stream($scfg, $format, $base_snapshot, $with_snapshots);
    call($storeid, $scfg, 'export', { volume => $volname, snapshot => $snapname }, output => untaint('>&' . fileno $fh));
    return;
}

sub volume_import {
    my ($class, $scfg, $storeid, $fh, $volname, $format, $snapname, $base_snapshot, $with_snapshots, $allow_rename) = @_;
    check_stream($scfg, $format, $base_snapshot, $with_snapshots);
    my $flags = { volume => $volname, 'allow-rename' => $allow_rename ? 'true' : 'false' };
    return "$storeid:" . call($storeid, $scfg, 'import', $flags, input => untaint('<&' . fileno $fh))->{Name};
}

1;
