CREATE TABLE public.quorate_fences (
    owner bytea NOT NULL,
    fence text NOT NULL COLLATE pg_catalog."C"
);
CREATE TABLE public.quorate_parts (
    owner bytea NOT NULL,
    key bytea NOT NULL,
    part bytea NOT NULL,
    value bytea NOT NULL
);
INSERT INTO public.quorate_fences VALUES ('\x736d61696e', '0000000000000000000.0000000000000000007.0000000000000000003');
INSERT INTO public.quorate_fences VALUES ('\x70303936366c6564676572', '0000000000000000000.0000000000000000007.0000000000000000003');
INSERT INTO public.quorate_fences VALUES ('\x70303436336c6564676572', '0000000000000000000.0000000000000000007.0000000000000000003');
INSERT INTO public.quorate_parts VALUES ('\x736d61696e', '\x', '\x6163636f756e7473007363', '\x00');
INSERT INTO public.quorate_parts VALUES ('\x736d61696e', '\x', '\x6163636f756e7473007361', '\x00');
INSERT INTO public.quorate_parts VALUES ('\x736d61696e', '\x', '\x6163636f756e7473007362', '\x64');
INSERT INTO public.quorate_parts VALUES ('\x70303936366c6564676572', '\x73616461', '\x6163636f756e7473007363', '\x00');
INSERT INTO public.quorate_parts VALUES ('\x70303936366c6564676572', '\x73616461', '\x6163636f756e7473007361', '\x00');
INSERT INTO public.quorate_parts VALUES ('\x70303936366c6564676572', '\x73616461', '\x6163636f756e7473007362', '\x64');
INSERT INTO public.quorate_parts VALUES ('\x70303436336c6564676572', '\x7607', '\x6163636f756e7473007363', '\x00');
INSERT INTO public.quorate_parts VALUES ('\x70303436336c6564676572', '\x7607', '\x6163636f756e7473007361', '\x00');
INSERT INTO public.quorate_parts VALUES ('\x70303436336c6564676572', '\x7607', '\x6163636f756e7473007362', '\x64');
CREATE UNIQUE INDEX quorate_fences_index ON public.quorate_fences USING btree (sha256(owner));
CREATE UNIQUE INDEX quorate_parts_index ON public.quorate_parts USING btree (sha256(owner), sha256(key), sha256(part));
