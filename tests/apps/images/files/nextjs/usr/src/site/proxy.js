import { NextResponse } from "next/server";

// The login of prerendered pages, in the usual place: the middleware.
export function proxy(request) {
  if (!request.cookies.has("session")) return NextResponse.redirect(new URL("/", request.url));
}

export const config = { matcher: "/members" };
