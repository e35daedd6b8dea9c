-- Customers who are at the provider, and haven't returned yet.
create table authorizations (
    state text primary key,
    verifier text not null,
    account bigint not null,
    webhook_url text not null,
    webhook_secret text not null,
    expires_at timestamptz not null default now() + interval '10 minutes'
);

create table links (
    account bigint primary key,
    refresh_token text not null,
    webhook_url text not null,
    webhook_secret text not null,
    remote text not null, -- the provider's id for the account
    linked_with text, -- the grant's first refresh token
    version bigint not null default 1, -- incremented for each new grant
    access_token text not null default '',
    expires_at double precision not null default 0,
    locked_until timestamptz not null default 'epoch' -- set during a refresh
);

-- Not in `links`, because an event that waits for a migration keeps this row locked,
-- and would block the account's new tokens.
create table streams (
    id text primary key, -- the resource's id, 'link-ACCOUNT:REMOTE'
    position bigint not null, -- the sequence number of the newest stored event
    fence bigint not null, -- the highest fencing token that has stored one
    account bigint generated always as
        (split_part(substr(id, 6), ':', 1)::bigint) stored
        references links on delete cascade
);

create index on streams (account);

create table events (
    id bigint generated always as identity primary key,
    account bigint not null references links on delete cascade,
    seq bigint not null,
    data jsonb not null,
    token bigint not null
);

create index on events (account, seq);

-- The delivery log. Delete old rows regularly.
create table attempts (
    account bigint not null references links on delete cascade,
    event_id text not null,
    number integer not null,
    started_at timestamptz not null,
    duration real not null,
    status integer, -- null without a response
    summary text not null,
    body text not null,
    outcome text not null,
    retry_in real
);

create index on attempts (account, started_at);
