# Plays a Proxmox node for TestProxmox. Each line of input is a JSON list: a function of PVE::Storage, or
# one of those below, and its arguments, which are tainted. Each line of output has a Result or an Error.
use strict;
use warnings;

use JSON::PP;
use Scalar::Util qw(tainted);

use PVE::Storage;

local ($ENV{PATH}) = $ENV{PATH} =~ /\A(.*)\z/s;
delete local @ENV{qw(IFS CDPATH ENV BASH_ENV)};
STDOUT->autoflush(1);

my $config;

sub configure {
    my ($text) = @_;
    $config = PVE::Storage::Plugin->parse_config('storage.cfg', $text);
    return;
}

my %functions = (
    configure => \&configure,
    # Like pvesm add, but the configuration stays in memory.
    add => sub {
        my ($id, $text) = @_;
        configure($text);
        PVE::Storage::Plugin->lookup('localsnap')->on_add_hook($id, $config->{ids}{$id});
        return PVE::Storage::APIVER();
    },
    # The target of a live migration starts.
    incoming => sub {
        my ($source, $volids) = @_;
        local $ENV{PVE_MIGRATED_FROM} = $source;
        PVE::Storage::activate_volumes($config, $volids);
        return;
    },
    export => sub {
        my ($file, $volid, $snapshot) = @_;
        open my $fh, '>', $file =~ /\A(.*)\z/s && $1 or die "$file: $!\n";
        PVE::Storage::volume_export($config, $fh, $volid, 'raw+size', $snapshot, undef, 0);
        return;
    },
    import => sub {
        my ($file, $volid, $allow_rename) = @_;
        open my $fh, '<', $file or die "$file: $!\n";
        return PVE::Storage::volume_import($config, $fh, $volid, 'raw+size', undef, undef, 0, $allow_rename);
    },
);

my $json = JSON::PP->new;
while (my $line = <>) {
    my ($name, @arguments) = @{ $json->decode($line) };
    # Proxmox puts the ID of the storage into some results.
    $_ = $_ eq 'ls' ? 'ls' : $_ . substr $line, 0, 0 for grep { defined && !ref } @arguments;
    my $function = $functions{$name} // sub { PVE::Storage->can($name)->($config, @_) };
    my @result;
    my $done = eval { @result = $function->(@arguments); 1 };
    my %reply = $done ? (Result => \@result) : (Error => "$@");
    $reply{Error} = "the result of $name is tainted" if $name ne 'volume_resize' && tainted($json->encode(\@result));
    print $json->encode(\%reply), "\n";
}
