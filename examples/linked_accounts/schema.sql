create table links (
    account bigint primary key,
    refresh_token text not null,
    webhook_url text not null,
    webhook_secret text not null,
    position bigint not null default 0, -- the sequence number of the newest stored event
    fence bigint not null default 0, -- the highest fencing token that has stored one
    linked_with text, -- the refresh token of the latest PUT, which the provider may have replaced since
    version bigint not null default 1, -- incremented by a PUT with a new token, so that the link logs in again
    access_token text not null default '',
    expires_at double precision not null default 0,
    locked_until timestamptz not null default 'epoch' -- set while one resource refreshes the token
);

-- `Streams` finds each position by the resource's id. With a view, it is deleted together with its link.
create view streams as select 'link-' || account::text as id, position, fence from links;
create unique index on links (('link-' || account::text));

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
